"""Counts the tasks of each function and each map, for progress bars.

The counts change once per message or batch, not once per task, and reading them takes the same
time however many tasks there are. They start at zero when the controller starts. Each item of a
chunk counts, as it does for the client.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable
from itertools import islice

from parallelz.ids import SessionId, task_id_of
from parallelz.protocol.answers import Progress
from parallelz.protocol.messages import (
    MapItems,
    SubmitMap,
    SubmitMessage,
    SubmitTask,
    TaskFinished,
    TaskOptions,
)
from parallelz.protocol.states import ABORTED, DONE, FAILED, by_state, is_failure
from parallelz.scheduler.events import EndBatch
from parallelz.structures.lru import LRU

SHOWN_COUNT_MAX = 30  # unfinished functions, and as many finished ones; the same for maps
FUNCTIONS_KEPT_MAX = 1000
RATE_SPAN_S = 30.0
RATE_COUNT_MIN = 100
"""The time left follows from the rate over at least `RATE_SPAN_S` and this many tasks."""


class Tally:
    """The counts for the progress bar of one function, or of one map.

    Attributes
    ----------
    parent
        For a map, the tally of its function.
    """

    def __init__(self, function: str, parent: Tally | None = None) -> None:
        self.function = function
        self.parent = parent
        self.label = ""
        self.first_id = ""
        self.is_lazy = False  # its total is not known yet
        self.total = 0
        self.left_count = 0
        self.ended: dict[str, int] = {}  # by status
        self.began_s: float | None = None  # None: no task has reached an engine yet
        self.earlier_s: float | None = None  # how long its tasks took before the latest pause
        self.last_s = 0.0  # when a task last finished
        # A time, and how many tasks had finished by then. The rate is measured from `mark`.
        self.mark = self.next_mark = (0.0, 0)

    def begin(self, now_s: float) -> None:
        """Start the clock of this progress bar, because a task has reached an engine.

        The elapsed time and the rate leave out how long the first task was queued.
        """
        if self.began_s is None:
            self.began_s = now_s
            self.mark = self.next_mark = (now_s, self.total - self.left_count)
            if self.parent is not None:
                self.parent.begin(now_s)

    def time_left_s(self, now_s: float) -> float | None:
        """Estimate the seconds until all tasks of this progress bar have finished.

        The estimate follows from the rate at which tasks have finished recently. Return None if
        none has finished yet, or if the predicted end has passed.
        """
        since_s, earlier_count = self.mark
        count = self.total - self.left_count - earlier_count
        if self.began_s is None or count <= 0:
            return None
        left_s = self.left_count * (self.last_s - since_s) / count - (now_s - self.last_s)
        return left_s if left_s > 0 else None


class Tallies:
    """Counts submitted and finished tasks by function and by map, for progress bars.

    It keeps a `Tally` for every function and map with unfinished tasks, but only for the latest
    finished ones, so that its memory is bounded.
    """

    def __init__(self) -> None:
        self._functions: dict[str, Tally] = {}
        self._unfinished_functions: dict[Tally, None] = {}
        self._unfinished_maps: dict[Tally, None] = {}
        self._finished_functions: dict[Tally, None] = {}  # the latest last
        self._finished_maps: deque[Tally] = deque(maxlen=SHOWN_COUNT_MAX)
        # By their clients, and when they began.
        self._latest_maps: LRU[tuple[SessionId, float], Tally] = LRU(FUNCTIONS_KEPT_MAX)
        self.chunk_counts: Counter[str] = Counter()  # see `Overview`

    def add(
        self,
        function: str,
        client: SessionId,
        number: int,
        count: int,
        message: SubmitMessage | None = None,
        options: TaskOptions | None = None,
    ) -> Tally:
        """Count `count` new tasks from `number` on; return the tally to pass to `finish`.

        Parameters
        ----------
        message
            Their submission. None: they were restored, and only count for their function.
        options
            Theirs, unless they are those of `message`.
        """
        if options is None and message is not None:
            options = message.options
        items = None if options is None else options.items
        if items is not None and items.size > 1:
            count = len(items.of(number, count))
        tally = self._functions.get(function)
        if tally is None:
            tally = self._functions[function] = Tally(function)
        part = None
        if message is not None and (items is not None or _may_be_of_map(message)):
            map_s = message.submitted_s if items is None else items.map_s
            part = self._map_of(tally, (client, map_s), number, options)
        if not tally.left_count:
            self._finished_functions.pop(tally, None)
            self._unfinished_functions[tally] = None
            if tally.began_s is not None and (part is None or part.began_s is None):
                tally.earlier_s = (tally.earlier_s or 0.0) + tally.last_s - tally.began_s
                tally.began_s = None  # the pause before these tasks does not count
        tally.total += count
        tally.left_count += count
        if part is None:
            return tally
        part.total += count
        part.left_count += count
        if part.total > 1:
            self._unfinished_maps[part] = None
        return part

    def _map_of(
        self,
        parent: Tally,
        key: tuple[SessionId, float],
        number: int,
        options: TaskOptions | None,
    ) -> Tally:
        """Return the progress counts of the map to which a message belongs, which may be new.

        `key` has its client and the time of its beginning. `parent` has the counts of the
        function, and `number` is that of the message's first task.
        """
        tally = self._latest_maps.get(key)
        if tally is not None and tally.parent is parent:
            if not tally.left_count and tally in self._finished_maps:
                self._finished_maps.remove(tally)  # the engines were faster than the client
            return tally
        tally = Tally(parent.function, parent)
        tally.first_id = task_id_of(key[0], number)
        if options is not None:
            tally.label = options.label
            tally.is_lazy = options.items is not None and options.items.is_lazy
        self._latest_maps.put(key, tally)
        return tally

    def finish_items(
        self,
        tally: Tally,
        items: MapItems,
        ended: EndBatch,
        said: TaskFinished | None,
        now_s: float,
    ) -> None:
        """Like `finish`, for tasks that may be chunks. `said` is the result of a single one."""
        status, count = ended.status, len(items.of(ended.number, ended.count))
        counts: dict[str, int] = {status: count}
        if status == "ok" and said is not None and said.outputs is not None:
            failed_count = len(said.outputs.failed_items)
            counts = {"ok": count - failed_count, "error": failed_count}
        elif is_failure(status) and not items.returns_exceptions:  # one error ends a chunk
            ok_count = max(said.error.item, 0) if said and said.error else 0
            left_count = count - ok_count - ended.count
            counts = {"ok": ok_count, status: ended.count, "aborted": left_count}
        self.chunk_counts[status] -= ended.count
        for how, each in counts.items():
            if each:
                self.chunk_counts[how] += each
                self.finish(tally, how, each, now_s)

    def finish(self, tally: Tally, status: str, count: int, now_s: float) -> None:
        """Advance the progress bar `tally` by `count` tasks that have ended with `status`.

        `tally` is what `add` returned for them.
        """
        tally.left_count -= count
        tally.ended[status] = tally.ended.get(status, 0) + count
        tally.last_s = now_s
        if now_s - tally.next_mark[0] > RATE_SPAN_S:
            ended_count = tally.total - tally.left_count
            if ended_count - tally.next_mark[1] >= RATE_COUNT_MIN:
                tally.mark, tally.next_mark = tally.next_mark, (now_s, ended_count)
        if tally.parent is not None:
            self.finish(tally.parent, status, count, now_s)
            if not tally.left_count and tally.total > 1:
                self._unfinished_maps.pop(tally, None)  # wrong `MapItems` must not be fatal
                self._finished_maps.append(tally)
        elif not tally.left_count:
            self._unfinished_functions.pop(tally, None)
            self._finished_functions[tally] = None
            if len(self._finished_functions) > FUNCTIONS_KEPT_MAX:
                oldest = next(iter(self._finished_functions))
                del self._finished_functions[oldest], self._functions[oldest.function]

    def progress(
        self, running: Iterable[Tally], now_s: float
    ) -> tuple[list[Progress], list[Progress]]:
        """Return the progress of functions and of maps.

        Unfinished ones come first, the oldest first; then finished ones, the latest first.

        Parameters
        ----------
        running
            The tally of each running task.
        """
        counts = Counter(running)
        for tally, count in list(counts.items()):
            if tally.parent is not None:
                counts[tally.parent] += count

        left_s = {tally: tally.time_left_s(now_s) for tally in counts}
        for tally, own_s in left_s.items():  # a function lasts as long as its slowest map
            if tally.parent is not None and own_s is not None:
                left_s[tally.parent] = max(left_s[tally.parent] or 0.0, own_s)
        for tally in counts:  # nobody knows how many items an imap has yet to read
            if tally.is_lazy and tally.parent is not None:
                left_s[tally] = left_s[tally.parent] = None

        def shown(unfinished: dict[Tally, None], finished: Iterable[Tally]) -> list[Progress]:
            # Running ones are shown even if they are not among the oldest.
            chosen = dict.fromkeys(islice(unfinished, SHOWN_COUNT_MAX))
            chosen |= dict.fromkeys(tally for tally in counts if tally in unfinished)
            chosen |= dict.fromkeys(islice(finished, SHOWN_COUNT_MAX))
            return [
                _progress(tally, counts[tally], left_s.get(tally), now_s) for tally in chosen
            ]

        return (
            shown(self._unfinished_functions, reversed(self._finished_functions)),
            shown(self._unfinished_maps, reversed(self._finished_maps)),
        )


def _may_be_of_map(message: SubmitMessage) -> bool:
    """Return whether submitted tasks may belong to a map, which gets its own progress bar.

    A single task with buffers counts, too, because a map sends each item with large buffers in
    a message of its own.
    """
    if isinstance(message, SubmitTask):
        return message.frame_count > 0
    return isinstance(message, SubmitMap) and not message.times_s


def _progress(tally: Tally, running_count: int, left_s: float | None, now_s: float) -> Progress:
    ended = by_state(tally.ended)
    end_s = now_s if tally.left_count else tally.last_s
    elapsed_s = tally.earlier_s
    if tally.began_s is not None:
        elapsed_s = (elapsed_s or 0.0) + end_s - tally.began_s
    return Progress(
        tally.function,
        tally.total,
        ended[DONE],
        ended[FAILED],
        ended[ABORTED],
        running_count,
        elapsed_s,
        left_s,
        tally.label,
        tally.first_id,
        tally.is_lazy,
    )
