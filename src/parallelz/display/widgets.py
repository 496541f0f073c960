"""Shows the widgets of tasks in this client's notebook, and forwards the user's input.

The kernel of the notebook opens a comm for each widget, with the id that the widget has on its
engine. To the browser, it looks like one of its own.
"""

from __future__ import annotations

import copy
import importlib
import logging
import threading
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from parallelz.ids import EngineId
from parallelz.ipython_shell import is_notebook
from parallelz.protocol.messages import CommMessage, Message, WidgetsChanged, WidgetsUsed
from parallelz.system.output import streams

logger = logging.getLogger(__name__)

CLOSED_COUNT_MAX = 1000
OPENING_TIMEOUT_S = 2.0

_news = threading.Condition()  # notified when widgets have been opened
_closed: deque[str] = deque(maxlen=CLOSED_COUNT_MAX)  # by their tasks


class WidgetState:
    """The latest state of a widget, for browsers that are opened or loaded again.

    They ask the kernel for all widgets at once, which `ipywidgets` answers if it is installed,
    or else for each one. The names of the methods are those that `ipywidgets` expects.

    Parameters
    ----------
    comm
        The kernel's end of the connection to the browser.
    """

    def __init__(self, comm: Any) -> None:  # noqa: ANN401 - of a library without types
        self.comm = comm
        self.model_id = comm.comm_id
        self._state: dict[str, Any] = {}
        self._buffers: dict[tuple[object, ...], bytes] = {}  # binary values, by their place
        if (widgets := _registry()) is not None:
            widgets[self.model_id] = self

    def take(self, data: Mapping[str, Any], buffers: Sequence[Any]) -> None:
        """Update the client's copy of a task's widget with values from the engine or browser.

        `data` is the content of a Jupyter widget message, and `buffers` has its binary values.
        """
        if not isinstance(state := data.get("state"), Mapping):
            return
        new = {
            tuple(path): bytes(buffer)
            for path, buffer in zip(data.get("buffer_paths", ()), buffers, strict=False)
        }
        changed = {*state, *(path[0] for path in new)}
        kept = {path: value for path, value in self._buffers.items() if path[0] not in changed}
        self._buffers = kept | new
        self._state = {**self._state, **state}

    def answer(self) -> None:
        """Send all current values of a task's Jupyter widget to a browser that has asked."""
        data = {
            "method": "update",
            "state": self._state,
            "buffer_paths": [list(path) for path in self._buffers],
        }
        self.comm.send(data, buffers=list(self._buffers.values()))

    def close(self) -> None:
        """Remove this copy of a task's widget from the registry of `ipywidgets`.

        A browser that loads the page later then does not get it. What is displayed stays as it
        is.
        """
        if (widgets := _registry()) is not None:
            widgets.pop(self.model_id, None)

    # -- for ipywidgets ----------------------------------------------------------------------

    def __getattr__(self, name: str) -> object:
        if name in ("_model_name", "_model_module", "_model_module_version"):
            return self._state[name]
        raise AttributeError(name)

    def get_state(self, **_: object) -> dict[str, Any]:
        """Return a copy of the widget's attributes, with binary values put back in place.

        `ipywidgets` calls this as it would for a widget of its own, when a reloaded browser
        asks for all widgets.
        """
        state = copy.deepcopy(self._state)
        for path, buffer in self._buffers.items():
            place: Any = state
            for step in path[:-1]:
                place = place[step]
            place[path[-1]] = buffer
        return state

    def _get_embed_state(self, **_: object) -> object:
        from ipywidgets import Widget

        return Widget._get_embed_state(self)


def _registry() -> dict[str, Any] | None:
    """Return the widgets that `ipywidgets` knows, if it is installed.

    This imports it, because if the user did so later, it would answer without earlier widgets.
    """
    try:
        module = importlib.import_module("ipywidgets.widgets.widget")
    except ImportError:
        return None
    return getattr(module, "_instances", None)


def is_open(comm_id: str) -> bool:
    """Return whether the notebook has the task's widget `comm_id`, so it can be displayed.

    The output that shows a widget may arrive before the widget itself, so wait for it for up to
    `OPENING_TIMEOUT_S`. Return False if its task has closed it, or it does not arrive in time.
    """
    from comm import get_comm_manager

    def is_settled() -> bool:
        return comm_id in comms or comm_id in _closed

    comms = get_comm_manager().comms
    with _news:
        _news.wait_for(is_settled, OPENING_TIMEOUT_S)
    return comm_id in comms


class WidgetViews:
    """Mirrors the Jupyter widgets that tasks create on engines in this client's notebook.

    Changes on an engine are passed on to the browser, and the user's input, such as a moved
    slider, goes back to that engine. `put` sends a message to the controller.
    """

    def __init__(self, put: Callable[[Message], object]) -> None:
        self._put = put
        self._seen: dict[EngineId, int] = {}
        self._copies: dict[str, WidgetState] = {}

    def take(self, message: WidgetsChanged) -> None:
        """Show in the notebook how the widgets of an engine's tasks have changed.

        The engine gets a confirmation. The thread that receives the client's messages calls
        this.
        """
        is_shown = is_notebook()
        if is_shown and message.number > self._seen.get(message.engine_id, 0):
            self._seen[message.engine_id] = message.number
            try:
                with _news:
                    self._change(message.engine_id, message.comms)
                    _news.notify_all()
                if message.outputs:
                    _show(msgspec.msgpack.decode(message.outputs))
            except Exception:
                logger.exception("! widgets of engine %d cannot be shown", message.engine_id)
        self._put(WidgetsUsed(message.engine_id, seen=message.number, is_shown=is_shown))

    def _change(self, engine_id: EngineId, messages: Iterable[CommMessage]) -> None:
        import comm

        for message in messages:
            content = msgspec.msgpack.decode(message.content)
            told = {"data": content["data"], "metadata": content["metadata"]}
            known = self._copies.get(message.comm_id)
            if message.kind == "comm_open":
                view = comm.create_comm(
                    comm_id=message.comm_id,
                    target_name=content["target_name"],
                    buffers=message.buffers,
                    **told,
                )
                view.on_msg(partial(self._use, engine_id))
                known = self._copies[message.comm_id] = WidgetState(view)
                known.take(content["data"], message.buffers)
            elif known is None:
                continue
            elif message.kind == "comm_msg":
                known.take(content["data"], message.buffers)
                known.comm.send(buffers=message.buffers, **told)
            else:
                _closed.append(message.comm_id)
                self._copies.pop(message.comm_id).close()
                known.comm.close(buffers=message.buffers, **told)

    def _use(self, engine_id: EngineId, request: dict[str, Any]) -> None:
        """Send the user's input, such as a moved slider, to an engine."""
        content = request["content"]
        copy = self._copies[content["comm_id"]]
        if content["data"].get("method") == "request_state":
            copy.answer()
            return
        copy.take(content["data"], request.get("buffers", ()))
        if content["data"].get("method") == "update":
            echo = {**content["data"], "method": "echo_update"}  # for other browsers
            copy.comm.send(echo, buffers=request.get("buffers"))
        told = {"data": content["data"], "metadata": request.get("metadata", {})}
        message = CommMessage(
            "comm_msg",
            content["comm_id"],
            msgspec.msgpack.encode(told, enc_hook=str),
            [bytes(buffer) for buffer in request.get("buffers", ())],
        )
        self._put(WidgetsUsed(engine_id, [message]))


def _show(outputs: Iterable[tuple[str, dict[str, Any]]]) -> None:
    """Display in this notebook what the callbacks of widgets have output on an engine.

    Each of `outputs` is the type of a Jupyter message with its content.
    """
    from IPython.display import display

    for kind, content in outputs:
        if kind == "stream":
            streams.write(content["name"], content["text"])
        elif kind == "display_data":
            display(content["data"], raw=True)  # type: ignore[no-untyped-call]
