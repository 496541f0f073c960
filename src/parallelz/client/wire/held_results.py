"""Large results that have stayed on their hosts: copies them here, and releases them.

Such a task has ended as soon as its markers arrive. Its bytes are copied when the program needs
them, and otherwise in the background, slowly and one at a time, unless the program has dropped
the result or asked for ``keep=True``. The hosts hold a result until its answer is deleted here.
"""

from __future__ import annotations

import contextlib
import logging
import math
import os
import time
import weakref
from collections import deque
from collections.abc import Iterable, Sequence
from functools import partial

from parallelz.client.wire.pending.held_result import HeldResult
from parallelz.client.wire.pending.ledger import Ledger
from parallelz.client.wire.pending.submission import Submission
from parallelz.client.wire.pump import Pump
from parallelz.errors import ClusterError
from parallelz.ids import TaskId, number_of
from parallelz.options.values import size_text
from parallelz.protocol.buffers import Buffer, new_block
from parallelz.protocol.held import first_marker, task_of
from parallelz.protocol.messages import TaskEnded
from parallelz.protocol.transfers import (
    NARROW_WINDOW_COUNT,
    WINDOW_COUNT,
    CheckResults,
    CopyResult,
    Download,
    FetchEnded,
    FetchValue,
    HoldValues,
    Piece,
    ReadPiece,
    ReleaseResults,
    ResultLost,
    ResultReplaced,
    ToReader,
    piece_bytes,
)

DELAY_S = 0.25  # most results that other tasks need are dropped sooner
URGENT_COUNT_MAX = 4  # copies at a time for which the program waits

FINISH_NOTICE_S = 3.0
FINISH_STALL_S = 60.0  # a lost result may wait forever for an engine that computes it again

logger = logging.getLogger(__name__)

HeldMessage = ToReader | CheckResults | ResultLost | ResultReplaced


def _missing(results: Iterable[HeldResult]) -> str:
    return size_text(sum(held.nbytes for held in results if not held.is_settled))


class _Copy:
    """The state of one running download of a large result from another host to the client.

    `held` refers to the result only weakly, so the program can still drop it, which ends the
    download.
    """

    def __init__(self, held: HeldResult) -> None:
        self.held = weakref.ref(held)
        self.download: Download | None = None  # until the controller has chosen a source
        self.block = memoryview(b"")


class HeldResults:
    """Manages a client's large results that have stayed on the engines' hosts.

    Only the thread that receives messages does that work; other threads just append to its
    queues.
    """

    def __init__(self, ledger: Ledger) -> None:
        self.pump: Pump
        self.piece_count = 0  # received so far
        self._ledger = ledger
        self._by_key: weakref.WeakValueDictionary[str, HeldResult] = (
            weakref.WeakValueDictionary()
        )
        self._by_task: weakref.WeakValueDictionary[TaskId, HeldResult] = (
            weakref.WeakValueDictionary()
        )
        self._copies: dict[str, _Copy] = {}
        self._readers: weakref.WeakKeyDictionary[Submission, weakref.WeakSet[object]] = (
            weakref.WeakKeyDictionary()
        )
        self._urgent: deque[weakref.ref[HeldResult]] = deque()
        self._background: deque[tuple[float, weakref.ref[HeldResult]]] = deque()
        self._dropped: deque[str] = deque()
        self._controller_id = ""
        self._pid = os.getpid()

    def __bool__(self) -> bool:
        """Return whether any result of this client has stayed on another host."""
        return bool(self._by_task)

    def buffers_of(
        self, ended: TaskEnded, buffers: Sequence[Buffer], submission: Submission | None = None
    ) -> Sequence[Buffer]:
        """Return the buffers to store for a finished task's result.

        If the data has stayed on the engine's host, `buffers` has only placeholders. Then
        return a `HeldResult`, which can fetch the data. `submission` is needed for a task that
        this client does not await.
        """
        task_id, marker = ended.task_id, first_marker(buffers)
        if marker is None:
            return buffers
        is_own = submission is None
        submission = submission or self._ledger.awaited.get(number_of(task_id))
        if submission is None:
            self._drop(marker.key)
            return buffers
        if (held := self._by_task.get(task_id)) is not None:
            return held
        is_kept = not is_own or (submission.options is not None and submission.options.keep)
        held = self._by_task[task_id] = HeldResult(
            task_id, ended.data, buffers, is_kept=is_kept
        )
        held.is_wanted = partial(self._is_wanted, weakref.ref(submission))
        held.wait = self.wait
        self._register(held)
        if not is_kept:
            self._background.append((time.monotonic() + DELAY_S, weakref.ref(held)))
        return held

    def note_reader(self, reader: object, submissions: Iterable[Submission]) -> None:
        """Note that the program can read these submissions' results as long as `reader` lives.

        Results that only other tasks need are not copied to this process.
        """
        for submission in submissions:
            self._readers.setdefault(submission, weakref.WeakSet()).add(reader)

    def _is_wanted(self, ref: weakref.ref[Submission]) -> bool:
        """Return whether the program may still read a submission's results.

        It cannot if they are kept only as arguments of other tasks.
        """
        submission = ref()
        if submission is None:
            return False
        return bool(self._readers.get(submission, True)) or not self._ledger.awaited

    def _register(self, held: HeldResult) -> None:
        if held.key:
            self._by_key[held.key] = held
            held.finalizer = weakref.finalize(held, self._drop, held.key)
            held.finalizer.atexit = False

    def _drop(self, key: str) -> None:
        """Queue the release of a large result that the program no longer refers to.

        This takes no lock, because a finalizer may call it in any thread at any moment.
        """
        self._dropped.append(key)
        self.pump.nudge()

    # -- for threads that need the bytes ----------------------------------------------------

    def wait(self, results: Iterable[HeldResult], timeout_s: float | None = None) -> bool:
        """Download large results that have stayed on the engines' hosts, and wait for them.

        They go before the slow downloads in the background, because the program needs them now.
        Return True once each has arrived or is known to be lost, and False if `timeout_s`
        passes first.
        """
        missing = deque(held for held in results if not held.is_settled)
        for held in missing:
            held.is_urgent = True
            self._urgent.append(weakref.ref(held))

        def are_settled() -> bool:
            while missing and missing[0].is_settled:
                missing.popleft()
            return not missing

        if not missing:
            return True
        if os.getpid() != self._pid:
            raise ClusterError("this result is on another host: get it before you fork")
        self.pump.nudge()
        return self.pump.wait(are_settled, timeout_s)

    def finish(self) -> None:
        """Copy here the results that the program still holds, before it loses its cluster.

        Results with ``keep=True`` are left out. Give up with a warning if no data arrives for a
        long time.
        """
        results = [ref() for ref in self._by_task.valuerefs()]
        wanted = [r for r in filter(None, results) if not r.is_kept and r.is_wanted()]
        with contextlib.suppress(ClusterError):
            if self.wait(wanted, FINISH_NOTICE_S):
                return
            logger.warning("Waiting for %s of results from other hosts", _missing(wanted))
            piece_count = -1
            while piece_count != self.piece_count:
                piece_count = self.piece_count
                if self.wait(wanted, FINISH_STALL_S):
                    return
            logger.warning(
                "Giving up %s of results: nothing has arrived for %g s",
                _missing(wanted),
                FINISH_STALL_S,
            )

    # -- for the driver ------------------------------------------------------------------------

    def tick(self, now_s: float) -> float:
        """Release the large remote results that the program has dropped, and start downloads.

        Return when to call this again, on the clock of `now_s`.
        """
        if not (self._dropped or self._urgent or self._background):
            return math.inf
        if keys := [self._dropped.popleft() for _ in range(len(self._dropped))]:
            for key in keys:
                if key not in self._by_key:
                    self._copies.pop(key, None)
            self.pump.put_control(ReleaseResults([k for k in keys if k not in self._by_key]))
        while self._urgent and len(self._copies) < URGENT_COUNT_MAX:
            self._begin(self._urgent.popleft()())
        for _ in range(len(self._background)):
            if self._copies or self._background[0][0] > now_s:
                break
            ref = self._background.popleft()[1]
            if (held := ref()) is not None and held.is_wanted():
                self._begin(held)
            elif held is not None:  # tasks still need it; afterwards it is clear who else does
                self._background.append((now_s + 4 * DELAY_S, ref))
        return now_s + DELAY_S / 2 if self._background else math.inf

    def _begin(self, held: HeldResult | None) -> None:
        if held is not None and not held.is_settled and held.key not in self._copies:
            self._copies[held.key] = _Copy(held)
            self.pump.put_control(CopyResult(held.task_id, held.key, held.nbytes))

    def introduce(self, controller_id: str) -> None:
        """Tell a restarted controller which large results this client has or is downloading."""
        is_new = self._controller_id not in ("", controller_id)
        self._controller_id = controller_id
        if not is_new:
            return
        results = [held for ref in self._by_key.valuerefs() if (held := ref()) is not None]
        if sizes := {held.key: held.nbytes for held in results if held.bytes is not None}:
            self.pump.put_control(HoldValues(sizes))
        copies, self._copies = self._copies, {}
        for copy in copies.values():
            self._begin(copy.held())

    def handle(self, message: HeldMessage, buffers: Sequence[Buffer]) -> None:
        """Handle a message about a large result that has stayed on an engine's host."""
        match message:
            case FetchValue() if (copy := self._copies.get(message.key)) is not None:
                self._continue(copy, message)
            case Piece() if (copy := self._copies.get(message.key)) is not None:
                self._accept(copy, message)
            case ReadPiece():
                key, offset, number, reader = message.parts
                held, data = self._by_key.get(key), b""
                if held is not None and held.bytes is not None:
                    data = held.bytes.read(offset, piece_bytes(held.nbytes, offset))
                self.pump.put_control(Piece(key, offset, data, number, reader, not data))
            case CheckResults():
                if unknown := [key for key in message.keys if not self._may_need(key)]:
                    self.pump.put_control(ReleaseResults(unknown))
            case ResultLost() if (held := self._by_task.get(message.task_id)) is not None:
                self._copies.pop(held.key, None)
                held.loss = message.cause
            case ResultReplaced() if (held := self._by_task.get(message.task_id)) is not None:
                self._replace(held, message.data, buffers)
        self.tick(time.monotonic())

    def _may_need(self, key: str) -> bool:
        if key in self._by_key:
            return True
        place = self._ledger.find(task_of(key))  # its markers may still be on their way
        return place is not None and place[0].is_pending(place[1])

    def _continue(self, copy: _Copy, order: FetchValue) -> None:
        if copy.download is None:
            try:
                copy.download, copy.block = Download(order), new_block(order.nbytes)
            except MemoryError, OSError:
                if (held := self._copies.pop(order.key).held()) is not None:
                    held.loss = "does not fit into the memory of this process"
                return
        copy.download.redirect(order)
        self._ask(copy.download, copy.held())

    def _ask(self, download: Download, held: HeldResult | None) -> None:
        if held is not None:
            count = WINDOW_COUNT if held.is_urgent else NARROW_WINDOW_COUNT
            for question in download.questions(count):
                self.pump.put_control(question)

    def _accept(self, copy: _Copy, piece: Piece) -> None:
        download, held = copy.download, copy.held()
        if download is None or held is None:
            return
        if download.is_denied(piece):
            self.pump.put_control(FetchEnded(piece.key, piece.number, obstacle="missing"))
        elif download.accept(piece):
            copy.block[piece.offset : download.received_bytes] = piece.data
            self.piece_count += 1
            self._ask(download, held)
        if download.is_complete:
            del self._copies[piece.key]
            held.take(copy.block)
            self.pump.put_control(HoldValues({held.key: held.nbytes}))

    def _replace(self, held: HeldResult, data: bytes, buffers: Sequence[Buffer]) -> None:
        if held.bytes is not None:
            return
        was_copying = self._copies.pop(held.key, None) is not None
        self._by_key.pop(held.key, None)
        if held.finalizer is not None:
            held.finalizer()
        held.refer_to(data, buffers)
        self._register(held)
        if was_copying:
            self._begin(held)
