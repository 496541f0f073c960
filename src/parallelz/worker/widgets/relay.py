"""Carries messages between widgets that tasks have made and the notebooks of their clients.

This module is imported by every engine, but `comms`, which knows Jupyter's library for widgets,
only after a task has imported that library.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

import msgspec

from parallelz.ids import SessionId
from parallelz.protocol.messages import CommMessage, WidgetsChanged, WidgetsUsed
from parallelz.safe_strings import repr_of

REPEAT_AFTER_S = 10.0  # if a client does not answer, it may be gone; the controller knows
USED_COUNT_MAX = 1000  # actions of users that wait for the end of a task
OUTPUTS_COUNT_MAX = 1000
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
        """Queue a widget's message for the client, or merge it with one that is waiting.

        A widget's custom messages are dropped if too many bytes of them wait.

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
        state = {str(name): _packed(value) for name, value in data["state"].items()}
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
        content = {**content, "data": _packed(content["data"])}
        size = len(content["data"]) + sum(len(bytes(buffer)) for buffer in buffers)
        if kind == "comm_msg" and self._custom_bytes + size > CUSTOM_BYTES_MAX:
            return
        self._custom_bytes += size
        self._latest.pop(comm_id, None)
        copies = [bytes(buffer) for buffer in buffers]
        self._waiting.append(_Waiting(kind, comm_id, content, buffers=copies))

    def take(self) -> list[CommMessage]:
        """Return the waiting widget messages in order, and empty the outbox."""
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
    return CommMessage(waiting.kind, waiting.comm_id, bytes(_packed(content)), buffers)


def _packed(value: object) -> msgspec.Raw:
    """Encode a value as msgpack now, so that later changes to the value do not affect it."""
    try:
        return msgspec.Raw(msgspec.msgpack.encode(value, enc_hook=_plain))
    except OverflowError, TypeError, ValueError:  # such as an integer of more than 64 bits
        return msgspec.Raw(msgspec.msgpack.encode(repr_of(value)))


def _plain(value: Any) -> object:  # noqa: ANN401 - any object that is no JSON
    """Return a substitute for a value in a widget's message that msgpack cannot encode."""
    return value.item() if hasattr(value, "item") else repr_of(value)


class _Client:
    def __init__(self) -> None:
        self.outbox = CommOutbox()
        self.outputs: list[tuple[str, object]] = []  # of handlers
        self.sent: WidgetsChanged | None = None  # and not answered
        self.sent_s = 0.0
        self.number = 0


class CommRelay:
    """Collects changes of widgets until each client is ready for them. Any thread may use it.

    Attributes
    ----------
    acting_session_id
        The client whose user caused the current activity, if no task is running.
    on_news
        Called when there is something to send.
    handle
        Called in the main thread, between two tasks, when users have done something.
    has_news
        Whether anything was added since the last `take`.
    """

    def __init__(self) -> None:
        self.acting_session_id = SessionId("")
        self.on_news: Callable[[], object] = lambda: None
        self.handle: Callable[[], object] = lambda: None
        self.has_news = False
        self._is_disowned = False
        self._lock = threading.RLock()
        self._clients: dict[SessionId, _Client] = {}
        self._without_widgets: set[SessionId] = set()
        self._questions: dict[Callable[[], object], None] = {}
        self._used: deque[tuple[SessionId, CommMessage]] = deque(maxlen=USED_COUNT_MAX)

    def disown(self) -> None:
        """Send nothing from now on, in a process that a task has forked."""
        self._is_disowned = True

    def can_reach(self, session_id: SessionId) -> bool:
        """Return whether a client may be able to show widgets."""
        return bool(session_id) and not (
            self._is_disowned or session_id in self._without_widgets
        )

    def change(self, session_id: SessionId, add: Callable[[CommOutbox], object]) -> None:
        """Queue a change of a widget for a client, unless that client cannot show widgets."""
        if self.can_reach(session_id):
            with self._lock:
                add(self._clients.setdefault(session_id, _Client()).outbox)
            self._note_news()

    def ask_later(self, function: Callable[[], object]) -> None:
        """Have a function called just before the next widget updates are sent to clients.

        It is called once, even if it was passed several times.
        """
        with self._lock:
            self._questions[function] = None
        self._note_news()

    def show(self, session_id: SessionId, outputs: list[tuple[str, dict[str, object]]]) -> None:
        """Queue what a widget's event handler has printed or displayed, for this client."""
        if outputs and self.can_reach(session_id):
            with self._lock:
                shown = self._clients.setdefault(session_id, _Client()).outputs
                shown += outputs[: OUTPUTS_COUNT_MAX - len(shown)]
            self._note_news()

    def _note_news(self) -> None:
        if not self.has_news:
            self.has_news = True
            self.on_news()

    # -- for the thread that sends -----------------------------------------------------------

    def take(self) -> list[WidgetsChanged]:
        """Return the widget updates to send now.

        A client gets new updates only after it has acknowledged the previous ones. Updates that
        stay unacknowledged are repeated.
        """
        now_s = time.monotonic()
        messages = []
        with self._lock:
            questions, self._questions = self._questions, {}
            for function in questions:
                function()
            self.has_news = False
            for session_id, client in self._clients.items():
                if client.sent is None and (client.outbox or client.outputs):
                    outputs, client.outputs = client.outputs, []
                    client.number += 1
                    client.sent = WidgetsChanged(
                        session_id,
                        client.number,
                        client.outbox.take(),
                        msgspec.msgpack.encode(outputs, enc_hook=repr) if outputs else b"",
                    )
                elif client.sent is None or now_s - client.sent_s < REPEAT_AFTER_S:
                    continue
                client.sent_s = now_s
                messages.append(client.sent)
        return messages

    def unanswered(self) -> list[WidgetsChanged]:
        """Return the widget updates that no client has acknowledged, to send them again."""
        with self._lock:
            return [each.sent for each in self._clients.values() if each.sent is not None]

    def receive(self, message: WidgetsUsed) -> bool:
        """Take a client's widget events; return whether the main thread must call `handle`.

        The result is True only if no event was waiting before. The message may also acknowledge
        an update, or say that the client shows no widgets.
        """
        with self._lock:
            if not message.is_shown:
                self._clients.pop(message.session_id, None)
                self._without_widgets.add(message.session_id)
            client = self._clients.get(message.session_id)
            if client and client.sent and message.seen >= client.sent.number:
                client.sent = None
                if client.outbox or client.outputs:
                    self._note_news()
        was_idle = not self._used
        self._used += [(message.session_id, each) for each in message.comms]
        return was_idle and bool(self._used)

    def used(self) -> list[tuple[SessionId, CommMessage]]:
        """Remove and return what users have done to widgets, such as clicks, oldest first."""
        return [self._used.popleft() for _ in range(len(self._used))]


relay = CommRelay()
"""The relay of this engine."""
