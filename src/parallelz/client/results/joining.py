"""The result of a gather or of a parallel function."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from parallelz.client.results.async_result import AsyncResult, ResultValue
from parallelz.client.results.detached import DetachedResult
from parallelz.client.results.task_group import TaskRef
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.pending.submission import Submission
from parallelz.errors import is_parallelz_error
from parallelz.items.parts import is_part, items_of, join
from parallelz.serialize.inputs import How

__tracebackhide__ = is_parallelz_error


class AsyncJoinedResult(AsyncResult):
    """An `AsyncResult` whose value is one sequence, joined from the parts of several engines.

    You get one from a gather or from a parallel function. For example, if two engines return
    ``[0, 1]`` and ``[2, 3]``, `get` returns ``[0, 1, 2, 3]``. Arrays and data frames are joined
    to one of their kind.
    """

    __slots__ = ("_dist",)

    def __init__(
        self,
        connection: Connection,
        tasks: Submission | list[TaskRef],
        name: str = "",
        *,
        dist: str = "b",
    ) -> None:
        super().__init__(connection, tasks, name, is_single=False)
        self._dist = dist

    def __iter__(self) -> Iterator[ResultValue]:
        """Yield the items of the engines' parts in order, as soon as the parts arrive."""
        return items_of(map(self._part, range(len(self._places))), self._dist)

    def _detached(self) -> DetachedResult:
        return DetachedResult(tuple(self.msg_ids), self._name, "joined", dist=self._dist)

    def _items_of(self, number: int) -> Iterable[ResultValue]:
        """Return all items for the last task, and none for the others.

        No item is yielded earlier, because the items may be interleaved across the engines'
        parts.
        """
        return self if number == len(self) - 1 else ()

    def _part(self, index: int) -> Iterable[ResultValue]:
        part = self._value_or_raise(index)
        return part if is_part(part) else [part]

    def _input_form(self) -> How | None:
        return None

    def _composed(self, values: list[object]) -> object:
        return join(values, self._dist)
