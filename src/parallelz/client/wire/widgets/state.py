"""The kernel's copy of the state of a widget that lives on an engine."""

from __future__ import annotations

import copy
import importlib
from collections.abc import Mapping, Sequence
from typing import Any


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
        """Store new values, which the engine or the user has set."""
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
        """Send the whole state to the browser that has just asked for it."""
        data = {
            "method": "update",
            "state": self._state,
            "buffer_paths": [list(path) for path in self._buffers],
        }
        self.comm.send(data, buffers=list(self._buffers.values()))

    def close(self) -> None:
        """Forget the widget. Its view stays as it is."""
        if (widgets := _registry()) is not None:
            widgets.pop(self.model_id, None)

    # -- for ipywidgets ----------------------------------------------------------------------

    def __getattr__(self, name: str) -> object:
        if name in ("_model_name", "_model_module", "_model_module_version"):
            return self._state[name]
        raise AttributeError(name)

    def get_state(self, **_: object) -> dict[str, Any]:
        """Return the values, with the binary ones in their places."""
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
