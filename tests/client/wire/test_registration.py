"""Single tasks are registered as a whole, whatever interrupts the call."""

from __future__ import annotations

import gc
import signal
import sys
import threading
import weakref
from collections import deque
from collections.abc import Callable
from types import FrameType

import pytest

from parallelz.client.wire import registration
from parallelz.client.wire.outgoing.definitions import Definitions
from parallelz.client.wire.outgoing.outbox import SmallTask, Unsent
from parallelz.client.wire.pending.ledger import Ledger
from parallelz.client.wire.pending.submission import Submission
from parallelz.client.wire.registration import Registration
from parallelz.ids import SessionId

ME = SessionId("me")

needs_gil = pytest.mark.skipif(not registration.HAS_GIL, reason="needs the GIL")


class Client:
    """What a connection has for its registration."""

    def __init__(self) -> None:
        self.ledger, self.waiting = Ledger(ME), deque[Unsent]()
        self.definitions = Definitions(lambda buffers: buffers)
        self.definition = self.definitions.of(max)
        self.definitions.needed(self.definition)
        self.cancelled: list[int] = []
        self.registration = Registration(
            weakref.WeakMethod(self.cancel),
            self.ledger,
            self.definitions,
            self.waiting,
        )

    def cancel(self, first: int, end: int) -> None:
        self.cancelled += range(first, end)

    def add(self) -> bool:
        submission = Submission(ME, -1, 0.0)
        return self.registration.add(submission, self.definition.digest, b"")

    def check(self) -> None:
        """Check that what is awaited is what waits to be sent, in order."""
        numbers = [
            task.submission.first_number for task in self.waiting if isinstance(task, SmallTask)
        ]
        assert numbers == [*self.ledger.awaited] == [*range(self.registration.next_number)]


@needs_gil
def test_a_task_is_numbered_awaited_and_waits_to_be_sent() -> None:
    client = Client()
    assert client.add()
    assert client.add()
    client.check()
    assert client.registration.next_number == 2


def test_nothing_is_registered_during_another_call_or_if_the_function_must_be_sent() -> None:
    client = Client()
    with client.registration:
        assert not client.add()
    client.definitions.anew([])
    assert not client.add()
    client.check()
    assert client.registration.next_number == 0


def test_no_destructor_can_submit_a_task_in_the_middle_of_another_call() -> None:
    registration = Client().registration
    with registration:
        assert not gc.isenabled()
        with pytest.raises(RuntimeError, match="__del__"), registration:
            pass  # as if another thread had enabled it
    assert gc.isenabled()


def watch(kind: str, monkeypatch: pytest.MonkeyPatch) -> Callable[[], object]:
    """Let code run between the lines, or other threads at any time; return how to end that."""
    if kind == "no GIL":
        monkeypatch.setattr(registration, "HAS_GIL", False)
        return monkeypatch.undo
    if kind in ("settrace", "setprofile"):
        getattr(sys, kind)(lambda *_: None)
        return lambda: getattr(sys, kind)(None)
    monitoring = sys.monitoring
    number = {"debugger": monitoring.DEBUGGER_ID, "coverage": monitoring.COVERAGE_ID}[kind]
    monitoring.use_tool_id(number, kind)
    monitoring.set_events(number, monitoring.events.PY_START)
    return lambda: (monitoring.set_events(number, 0), monitoring.free_tool_id(number))


@pytest.mark.parametrize("kind", ["no GIL", "settrace", "setprofile", "debugger", "coverage"])
def test_tasks_need_the_context_if_something_could_come_between(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = Client()
    end = watch(kind, monkeypatch)
    try:
        assert not client.add()
    finally:
        end()
    client.check()
    assert client.registration.next_number == 0
    assert client.add() == registration.HAS_GIL


def interrupted_after(calls_count: int, client: Client) -> KeyboardInterrupt | None:
    """Press Ctrl-C when so many functions have returned while a task is added."""
    left_count = calls_count

    def look(frame: FrameType, event: str, _: object) -> None:
        nonlocal left_count
        if event == "c_return" or (event == "return" and frame.f_code.co_name != "add"):
            left_count -= 1
            if not left_count:
                signal.raise_signal(signal.SIGINT)

    sys.setprofile(look)
    try:
        client.add()
    except KeyboardInterrupt as interrupt:
        return interrupt
    finally:
        sys.setprofile(None)
    return None


@needs_gil
def test_a_signal_handler_runs_before_or_after_everything(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sys, "getprofile", lambda: None)  # `look` runs only after calls
    registered_counts = []
    for calls_count in range(1, 100):
        client = Client()
        interrupt = interrupted_after(calls_count, client)
        if interrupt is None:
            break
        client.check()
        registered_counts.append(client.registration.next_number)
        assert client.cancelled == [*range(client.registration.next_number)]
        assert bool(client.cancelled) == hasattr(interrupt, "__notes__")
    assert {*registered_counts} == {0, 1}


@needs_gil
def test_threads_never_get_the_same_number_and_send_in_order() -> None:
    client = Client()
    interval_s = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        threads = [
            threading.Thread(target=lambda: [client.add() for _ in range(5000)])
            for _ in range(4)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    finally:
        sys.setswitchinterval(interval_s)
    client.check()
    assert client.registration.next_number == 20_000
