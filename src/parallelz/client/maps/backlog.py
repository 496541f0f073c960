"""Decides how far an ordered `parallelz.imap` goes on while it waits for a slow item."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import msgspec

from parallelz.client.results.held import buffer_bytes
from parallelz.client.results.task_group import TaskRef
from parallelz.items.spare_items import (
    UNFINISHED_PER_WORKER,
    WAITING_BYTES_MAX,
    WAITING_PER_WORKER_MAX,
    spare_count,
)
from parallelz.serialize.lazy_input.passive import are_in_memory


class Backlog:
    """Decides how far an ordered lazy map may run ahead while it waits for a slow item.

    Going on keeps the engines busy, but the later results pile up in memory until the slow one
    arrives. So this counts those results and their bytes, and stops at a limit.

    Parameters
    ----------
    count_engines
        Returns the present number of engines.
    sequences
        The inputs of the map.
    ends_at_error
        Whether the first error ends the map, so that no item after a failed one need be
        submitted.
    """

    def __init__(
        self,
        count_engines: Callable[[], int],
        sequences: Sequence[Iterable[object]],
        *,
        ends_at_error: bool,
    ) -> None:
        self._count_engines = count_engines
        self._engine_count = max(count_engines(), 1)
        self._sequences, self._ends_at_error = sequences, ends_at_error
        # The program may hold each item until its result comes, as `itertools.tee` does.
        self._counts_items = not are_in_memory(sequences)
        self._unmeasured: dict[int, TaskRef] = {}
        self._sizes: dict[int, int] = {}
        self._nbytes = 0
        self._has_failed = False

    def add(self, number: int, task: TaskRef) -> None:
        """Track a submitted task, so that its result counts as waiting once it has arrived."""
        self._unmeasured[number] = task

    def remove(self, number: int) -> None:
        """Stop counting the task `number`, because the user's loop has taken its result."""
        self._unmeasured.pop(number, None)
        self._nbytes -= self._sizes.pop(number, 0)

    def measure(self) -> None:
        """Add the results that have arrived since the last call to the memory that is in use.

        This also notes failed tasks and the number of engines.
        """
        self._engine_count = max(self._count_engines(), 1)
        for number, (submission, place) in [*self._unmeasured.items()]:
            if (answer := submission.answers[place]) is None:
                continue
            nbytes = len(answer.data) + buffer_bytes(self._unmeasured.pop(number))
            if answer.outputs is not None:
                nbytes += len(msgspec.msgpack.encode(answer.outputs))
            if self._counts_items:
                nbytes += submission.argument_bytes
            self._sizes[number] = nbytes
            self._nbytes += nbytes
            self._has_failed |= answer.status != "ok"

    def wants_more(self) -> bool:
        """Return whether to submit more items although the next result is still missing.

        The limits are checked against the last `measure`.
        """
        engine_count = self._engine_count  # because any thread may ask
        is_full = (
            self._nbytes >= WAITING_BYTES_MAX
            or len(self._sizes) >= WAITING_PER_WORKER_MAX * engine_count
        )
        if is_full or (self._has_failed and self._ends_at_error):
            return False
        unfinished = sum(each.is_pending(place) for each, place in self._unmeasured.values())
        return unfinished < UNFINISHED_PER_WORKER * engine_count

    def spare_count(self, read_count: int) -> int:
        """Return how many more items may be read early, after `read_count` have been read."""
        return spare_count(self._sequences, read_count)
