"""Merges the messages of widgets until the client is ready for more."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

import msgspec

from parallelz.protocol.messages import CommMessage
from parallelz.protocol.safe_strings import repr_of

CUSTOM_BYTES_MAX = 16 * 1024 * 1024
"""The limit for messages that cannot be merged. More are dropped until the client has these."""

Kind = Literal["comm_open", "comm_msg", "comm_close"]
_Buffers = dict[str, list[tuple[Sequence[object], bytes]]]


@dataclass
class _Waiting:
    kind: Kind
    comm_id: str
    content: dict[str, Any]
    state: dict[str, msgspec.Raw] | None = None  # of a widget, by attribute
    state_buffers: _Buffers = field(default_factory=dict)  # binary values, which are not there
    buffers: list[bytes] = field(default_factory=list)  # of other messages


class CommOutbox:
    """Messages of widgets for one client, in order.

    A widget has attributes, such as the value of a progress bar. The client gets only their
    latest values, so a million changes cost no more than a few.
    """

    def __init__(self) -> None:
        self._waiting: list[_Waiting] = []
        self._latest: dict[str, _Waiting] = {}  # messages that can take more changes
        self._custom_bytes = 0

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def add(
        self, kind: Kind, comm_id: str, content: dict[str, Any], buffers: Sequence[Any] = ()
    ) -> None:
        """Add a message, or combine it with one that is waiting.

        Parameters
        ----------
        content
            ``data``, ``metadata`` and ``target_name`` of Jupyter's protocol.
        """
        data = content["data"]
        is_state = kind == "comm_open" or data.get("method") == "update"
        if not (is_state and isinstance(data.get("state"), Mapping)):
            self._add_other(kind, comm_id, content, buffers)
            return
        state = {str(name): packed(value) for name, value in data["state"].items()}
        state_buffers: _Buffers = {}
        for path, buffer in zip(data.get("buffer_paths", ()), buffers, strict=False):
            state_buffers.setdefault(str(path[0]), []).append((path, bytes(buffer)))
        latest = self._latest.get(comm_id)
        if kind == "comm_open" or latest is None:
            if kind == "comm_open":
                # Later changes may refer to this widget, so they must not come before it.
                self._latest.clear()
            self._latest[comm_id] = latest = _Waiting(kind, comm_id, content)
            self._waiting.append(latest)
        known = latest.state or {}
        for name in state:
            latest.state_buffers.pop(name, None)
        for name in state_buffers:
            known.pop(name, None)
        latest.state = known | state
        latest.state_buffers |= state_buffers

    def _add_other(
        self, kind: Kind, comm_id: str, content: dict[str, Any], buffers: Sequence[Any]
    ) -> None:
        content = {**content, "data": packed(content["data"])}
        size = len(content["data"]) + sum(len(bytes(buffer)) for buffer in buffers)
        if kind == "comm_msg" and self._custom_bytes + size > CUSTOM_BYTES_MAX:
            return
        self._custom_bytes += size
        self._latest.pop(comm_id, None)
        copies = [bytes(buffer) for buffer in buffers]
        self._waiting.append(_Waiting(kind, comm_id, content, buffers=copies))

    def take(self) -> list[CommMessage]:
        """Return all messages and forget them."""
        waiting, self._waiting = self._waiting, []
        self._latest.clear()
        self._custom_bytes = 0
        return [_message(each) for each in waiting]


def _message(waiting: _Waiting) -> CommMessage:
    content, buffers = waiting.content, waiting.buffers
    if waiting.state is not None:
        pairs = [pair for pairs in waiting.state_buffers.values() for pair in pairs]
        data = {
            **content["data"],
            "state": waiting.state,
            "buffer_paths": [path for path, _ in pairs],
        }
        content, buffers = {**content, "data": data}, [buffer for _, buffer in pairs]
    return CommMessage(waiting.kind, waiting.comm_id, bytes(packed(content)), buffers)


def packed(value: object) -> msgspec.Raw:
    """Encode a value, which may change afterwards."""
    try:
        return msgspec.Raw(msgspec.msgpack.encode(value, enc_hook=_plain))
    except (OverflowError, TypeError, ValueError):  # such as an integer of more than 64 bits
        return msgspec.Raw(msgspec.msgpack.encode(repr_of(value)))


def _plain(value: Any) -> object:  # noqa: ANN401 - any object that is no JSON
    """Return the number in a numpy scalar, or the string of any other object."""
    return value.item() if hasattr(value, "item") else repr_of(value)
