"""Connects the widgets that tasks create to the notebooks of their clients.

Jupyter's library `comm` lets each kind of kernel define how its widgets reach their views.
Engines import this module after a task has imported that library.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any

import comm
import msgspec
from comm.base_comm import BaseComm

from parallelz.ids import SessionId, session_of
from parallelz.protocol.messages import CommMessage
from parallelz.worker.namespace import current_shell
from parallelz.worker.output.capture import output
from parallelz.worker.output.cell_output import CellOutput
from parallelz.worker.widgets.relay import relay

COMMS_COUNT_MAX = 2000
"""Widgets live until they are closed. An engine is long-lived, so it keeps only the latest."""
OUTPUTS_COUNT_MAX = 200
TEXT_LENGTH_MAX = 100_000

Output = dict[str, object]
"""An output in the format of notebooks."""


def connect() -> None:
    """Make Jupyter's library `comm` use `EngineComm` for all new widgets."""
    comm.create_comm = EngineComm
    relay.handle = _handle


class CapturedOutput:
    """The outputs of an `Output` widget, which later `with` blocks extend or clear.

    It collects what a task prints or displays inside ``with widget:`` on an engine, in the
    format of notebooks, so that the widget can show it in the client's notebook.
    """

    def __init__(self, on_news: Callable[[], object]) -> None:
        self.shown = CellOutput(on_news)
        self._outputs: list[Output] = []
        self._is_to_clear = False

    def take(self) -> list[Output] | None:
        """Return all outputs of the widget, or None if nothing is new since the last call.

        The list replaces what the `Output` widget shows in the client's notebook, so it
        includes earlier outputs, unless they were cleared. Only the last `OUTPUTS_COUNT_MAX`
        are kept.
        """
        messages = self.shown.take()
        for kind, content in messages:
            if kind == "clear_output":
                self._is_to_clear = True
                if content["wait"]:
                    continue  # until there is something in its place
            if self._is_to_clear:
                self._outputs.clear()
                self._is_to_clear = False
            if kind != "clear_output":
                self._append({**content, "output_type": kind})
        return self._outputs[-OUTPUTS_COUNT_MAX:] if messages else None

    def _append(self, shown: Output) -> None:
        last = self._outputs[-1] if self._outputs else {}
        if "text" in shown and last.get("name") == shown["name"]:
            text = f"{last['text']}{shown['text']}"[-TEXT_LENGTH_MAX:]
            self._outputs[-1] = {**shown, "text": text}
        else:
            shown.pop("transient", None)
            self._outputs.append(shown)
            del self._outputs[:-OUTPUTS_COUNT_MAX]


class EngineComm(BaseComm):
    """The engine's end of the connection between a widget and its view.

    Attributes
    ----------
    session_id
        The client whose task has made the widget.
    kernel
        `Output` widgets look here for the message that they belong to.
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:  # noqa: ANN401 - as in the base class
        task_id = output.task_id
        self.session_id = session_of(task_id) if task_id else relay.acting_session_id
        self.kernel = self
        self._captured = CapturedOutput(partial(relay.ask_later, self._add_captured))
        self._block = ExitStack()  # of an `Output` widget
        self._session_id_before = SessionId("")
        super().__init__(*args, **kwargs)

    def get_parent(self) -> dict[str, object]:
        """Return a made-up Jupyter request, so that `Output` widgets can capture on an engine.

        Such a widget captures only if its kernel has a current request, whose id it records.
        """
        return {"header": {"msg_id": self.comm_id}}

    def publish_msg(
        self,
        msg_type: Any,  # noqa: ANN401 - as in the base class
        data: dict[str, Any] | None = None,
        metadata: dict[str, Any] | None = None,
        buffers: Sequence[Any] | None = None,
        **keys: Any,  # noqa: ANN401
    ) -> None:
        """Queue a message from the widget for its view in the client's notebook."""
        data = data or {}
        if msg_type == "comm_open":
            _forget_oldest()
        if data.get("method") == "echo_update":
            return  # an echo for other browsers, which the client sends itself
        state = data.get("state")
        if msg_type == "comm_msg" and isinstance(state, dict) and "msg_id" in state:
            self._capture(is_on=bool(state["msg_id"]))
            data = {**data, "state": {k: v for k, v in state.items() if k != "msg_id"}}
        content = {"data": data, "metadata": metadata or {}, **keys}
        relay.change(
            self.session_id,
            lambda outbox: outbox.add(msg_type, self.comm_id, content, buffers or ()),
        )

    def _capture(self, *, is_on: bool) -> None:
        """Start or stop sending output to an `Output` widget, as its ``with`` block does."""
        if is_on:
            self._session_id_before = relay.acting_session_id
            relay.acting_session_id = self.session_id
            self._block.enter_context(output.suspended())
            self._block.enter_context(output.diverted(self._captured.shown))
        else:
            current_shell().print_errors(None)  # those that the block has raised
            self._block.close()
            relay.acting_session_id = self._session_id_before

    def _add_captured(self) -> None:
        """Send what an `Output` widget has captured so far to its view in the notebook."""
        outputs = self._captured.take()
        if outputs is not None:
            self.send({"method": "update", "state": {"outputs": outputs}})


def _forget_oldest() -> None:
    """Release the oldest widgets on this engine, if it has more than `COMMS_COUNT_MAX`.

    Notebooks go on showing the released ones in their last state.
    """
    comms = comm.get_comm_manager().comms
    while len(comms) > COMMS_COUNT_MAX:
        oldest = comms.pop(next(iter(comms)))
        oldest._closed = True  # so that the view is not closed
        close = getattr(getattr(oldest._msg_callback, "__self__", None), "close", None)
        if close is not None:
            close()


def _handle() -> None:
    """Deliver what users have done in notebooks, such as clicks, to this engine's widgets.

    This runs the widgets' event handlers, in the main thread between two tasks. A message is
    ignored if its widget is gone or belongs to another client.
    """
    comms = comm.get_comm_manager().comms
    for session_id, message in relay.used():
        target = comms.get(message.comm_id)
        if isinstance(target, EngineComm) and target.session_id == session_id:
            _handle_one(target, message)


def _handle_one(target: EngineComm, message: CommMessage) -> None:
    content = msgspec.msgpack.decode(message.content)
    request = {"content": {**content, "comm_id": target.comm_id}, "buffers": message.buffers}
    shown = CellOutput()
    relay.acting_session_id = target.session_id
    try:
        with output.diverted(shown):
            try:
                target.handle_msg(request)
                current_shell().end_task()
            except BaseException:  # noqa: BLE001 - the user's handler may raise SystemExit
                traceback.print_exc()
    finally:
        relay.acting_session_id = SessionId("")
        relay.show(target.session_id, shown.take())
