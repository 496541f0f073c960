"""Registers the tasks of a call atomically, even if a signal arrives."""

from __future__ import annotations

import gc
import sys
import threading
import weakref
from collections import deque
from collections.abc import Callable

from parallelz.client.wire.outgoing.definitions import Definitions
from parallelz.client.wire.outgoing.outbox import SmallTask, Unsent
from parallelz.client.wire.pending.ledger import Ledger
from parallelz.client.wire.pending.submission import HAS_GIL, Submission
from parallelz.errors import CANCELLED_NOTE
from parallelz.ids import Digest
from parallelz.protocol.buffers import SharedBuffer
from parallelz.system.memory.gc_pause import pauses
from parallelz.system.python.signal_delay import signal_delay

# Returns the events that a tool monitors: tool 0 is the debugger, 1 measures coverage.
_events_of = sys.monitoring.get_events


class Registration:
    """The context in which a call numbers its tasks and hands them to the pump.

    Without it, Ctrl-C and other signals could leave tasks that are awaited and never sent. Here
    their handlers run at the end of the context. If one of them raises an exception, the tasks
    are cancelled, because the interrupted call does not return their result.

    The garbage collector pauses in the context. It runs in any thread, almost anywhere, and
    calls destructors (``__del__``) of the user there. One that submits a task, perhaps to free
    something on an engine, would wait forever for the lock that its own thread holds.

    Parameters
    ----------
    cancel
        Cancels the tasks with numbers from a first one up to, but not including, a last one.
        The reference is weak, so that a client that is dropped gets closed.
    ledger, definitions, waiting
        Where single tasks are registered; see `add`.

    Attributes
    ----------
    next_number
        Number of the next task. The context increases it.
    """

    def __init__(
        self,
        cancel: weakref.WeakMethod[Callable[[int, int], None]],
        ledger: Ledger,
        definitions: Definitions,
        waiting: deque[Unsent],
    ) -> None:
        self._lock = threading.RLock()  # held in the context
        self._cancel = cancel
        self._ledger = ledger
        self._definitions = definitions
        self._waiting = waiting
        self.next_number = 0
        self._is_open = False  # whether a thread is in the context
        # These belong to the thread that holds the lock.
        self._is_holding = False
        self._has_paused = False
        self._first = 0

    def __enter__(self) -> None:
        is_holding = signal_delay.hold()
        self._lock.acquire()
        if self._is_open:  # another thread has switched the collector on
            self._lock.release()
            raise RuntimeError(
                "Python has called this destructor (__del__) while its thread submitted tasks,"
                " so it cannot do the same. Call a method that frees the object instead"
            )
        # A destructor that runs before the next lines finds nothing half done.
        has_paused = gc.isenabled()
        if has_paused:
            pauses.count += 1
            gc.disable()
        self._is_open = True
        self._is_holding = is_holding
        self._has_paused = has_paused
        self._first = self.next_number

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        is_holding, first, end = self._is_holding, self._first, self.next_number
        has_paused = self._has_paused
        self._is_open = False
        if has_paused:
            gc.enable()
            pauses.count -= 1
        self._lock.release()
        if is_holding:
            try:
                signal_delay.release()
            except BaseException as interrupt:
                self._give_up(first, end, interrupt)
                raise

    def add(
        self,
        submission: Submission,
        digest: Digest,
        data: bytes | SharedBuffer,
        number: int = -1,
    ) -> bool:
        """Number one small task and queue it, without the cost of ``with registration``.

        Return False if that is not possible at the moment, or with the `number` that it needs.

        Python lets other threads and signal handlers run only where a function is called or a
        loop starts again. Between the condition in the `try` and its last line there is no such
        place, so all of it happens atomically. That needs the GIL, and no debugger, profiler or
        measurement of coverage, whose own code would run between our lines.
        """
        latest = self._definitions.latest
        if latest is None or latest[0].digest != digest:
            return False  # the function may have to be sent first
        if len(self._ledger.remembered) > self._ledger.sweep_count:
            self._ledger.sweep()
        submission.definitions = latest
        task, reference = SmallTask(submission, digest, data), weakref.ref(submission)
        next_number = -1
        if not HAS_GIL or sys.gettrace() or sys.getprofile() or _events_of(0) or _events_of(1):
            return False
        try:
            if self._is_open or self._definitions.latest is not latest:
                return False
            if 0 <= number != self.next_number:
                return False
            next_number = self.next_number + 1
            submission.first_number = self.next_number
            self._ledger.awaited.singles[self.next_number] = submission
            self._ledger.remembered[self.next_number] = reference
            self.next_number = next_number
            self._waiting.append(task)
        except BaseException as interrupt:  # from a signal handler after the last line
            self._give_up(submission.first_number, next_number, interrupt)
            raise
        return True

    def _give_up(self, first: int, end: int, interrupt: BaseException) -> None:
        if end > first and (cancel := self._cancel()) is not None:
            cancel(first, end)
            interrupt.add_note(CANCELLED_NOTE)
