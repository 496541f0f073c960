"""Submits the tasks of a map one by one, each with its own cores and memory.

A `map` submits them by turn, and all keep the priority of the view. So a priority such as the
size of a file does not put them ahead of colleagues' tasks. An `imap` does not know its later
items, so there the scheduler gets each priority.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from parallelz.client.results.async_result import AsyncResult
from parallelz.client.results.cancelling import cancel_soon
from parallelz.client.results.map_results import AsyncMapResult, MapOptions, has_results
from parallelz.client.results.task_group import TaskRef
from parallelz.client.views.balanced import LoadBalancedView
from parallelz.client.views.flags import checked_size_or_none
from parallelz.client.views.submitting import options_with
from parallelz.client.wire.outgoing.definitions import Function, UserFunction
from parallelz.client.wire.outgoing.outbox import Numbering
from parallelz.client.wire.outgoing.slicing import calls_of
from parallelz.client.wire.pending.submission import Submission
from parallelz.display.item_notes import add_item_note, note_on
from parallelz.errors import ImpossibleDependency, is_parallelz_error
from parallelz.items.partition import Columns, chunk_call, chunks_of_columns, numbering_items
from parallelz.parallel_map.map_call import MapCall
from parallelz.parallel_map.needs import AMOUNT_MAX, Need
from parallelz.protocol.messages import EngineInfo, TaskOptions
from parallelz.serialize.lazy_input.passive import are_in_memory
from parallelz.serialize.payload import PLAIN, Call

if TYPE_CHECKING:
    from parallelz.client.cache.calls import CachedCalls

__tracebackhide__ = is_parallelz_error


class NeedsView(LoadBalancedView):
    """A copy of `view` for the one map `call`, which has functions for its needs."""

    def __init__(self, view: LoadBalancedView, call: MapCall, *, is_lazy: bool) -> None:
        vars(self).update(vars(view))
        assert call.needs is not None
        self._call, self._needs, self._is_lazy = call, call.needs, is_lazy
        self._upcoming: Iterator[Need] = iter(())  # of the tasks that are submitted next

    def _submitter(self) -> Callable[..., Submission]:
        def submit(function: Function, call: Call) -> Submission:
            options = self._options_for(next(self._upcoming))
            return self._note(
                self._connection.submit_task(self._set_up(function), call, options)
            )

        return submit

    def _options_for(self, need: Need) -> TaskOptions:
        options = options_with(self, self._streams) or TaskOptions()
        priority = options.priority
        if self._is_lazy and "priority" in self._needs.functions:
            priority = round(max(-AMOUNT_MAX, min(need.priority, AMOUNT_MAX)))
        cores, memory = need.cores or options.core_count, need.memory or options.memory_bytes
        if self._needs.reserved and not (cores or memory):
            memory = 1  # or the scheduler would let all tasks that reserve anything go first
        return replace(options, priority=priority, core_count=cores, memory_bytes=memory)

    def _before_submit(self, first: int, rows: Sequence[Sequence[object]]) -> None:
        """Find the needs of an `imap`'s next task. Its rows may end with a seed."""
        sequences: Sequence[Any] = self._call.sequences
        if not self._call.copy and are_in_memory(sequences):  # the rows have placeholders
            rows = [[each[k] for each in sequences] for k in range(first, first + len(rows))]
        need = self._needs.of_chunk(first, (row[: len(sequences)] for row in rows))
        self._upcoming = iter([need])

    def _cached_calls(self, f: UserFunction, kind: int) -> CachedCalls:
        from parallelz.parallel_map.cluster.cached_needs import CachedNeeds  # slow to import

        return CachedNeeds(self, f, kind)

    def _map(
        self, f: UserFunction, kind: int, sequences: Columns, size: int, how: MapOptions
    ) -> AsyncMapResult:
        chunks = [*chunks_of_columns(sequences, size)] if size > 1 else []
        if how["return_exceptions"] and any(map(has_results, chain(*chunks))):
            size = 1  # or one that fails would fail its whole chunk
        if size == 1:
            calls, lengths = [*calls_of(kind, sequences)], None
        else:
            calls = [chunk_call(kind, each, how["return_exceptions"]) for each in chunks]
            lengths = [len(chunk[0]) for chunk in chunks]
        count, streams = sum(lengths) if lengths else len(calls), self._streams
        facts = {"returns_exceptions": how["return_exceptions"], "axes": [*self._axes]}
        numbering = Numbering(self._connection.ledger, size, **facts)
        submit, places = self._submitter(), dict[int, TaskRef]()
        try:
            for task in self._line_up(range(len(calls)), size):
                call, first = calls[task], task * size
                if streams is not None:
                    at = first if size == 1 else slice(first, first + size)
                    call = streams.seeded(call, streams.indices[at])
                with numbering_items(size, first), numbering.of([first], count):
                    places[task] = submit(f, call), 0
        except BaseException:
            with contextlib.suppress(Exception):  # the cluster is gone
                cancel_soon(self._connection, [*places.values()])
            raise
        tasks = [places[task] for task in range(len(calls))]
        return AsyncMapResult(self._connection, tasks, chunk_lengths=lengths, **how)

    def _line_up(self, tasks: Iterable[int], size: int = 1) -> list[int]:
        """Return these tasks of a `map` by turn; they must then be submitted in that order.

        Raise ImpossibleDependency if no host can hold one of them.
        """
        needs, wanted = self._needs.of_tasks(size), {*tasks}
        order = [task for task in self._needs.order(size) if task in wanted]
        if self._needs.reserved:
            by_memory = sorted(order, key=lambda task: (needs[task].memory, -task))
            checked_size_or_none("memory", max(each.memory for each in needs) or None)
            for task in {needs[task].cores: task for task in by_memory}.values():
                self._check_fit(needs[task], task * size, size)
        self._upcoming = map(needs.__getitem__, order)
        return order

    def _check_fit(self, need: Need, first: int, size: int) -> None:
        """Unless a present engine is large enough, let the scheduler judge an empty task.

        Only it knows whether engines are yet to come, or whether the cluster can grow.
        """
        options, connection = self._options_for(need), self._connection
        if any(_can_hold(each, options) for each in [*connection.ledger.engines.values()]):
            return
        probe = connection.submit_task(int, (PLAIN, (), {}), options)
        try:
            AsyncResult(connection, probe, is_single=True).get_or_cancel()
        except ImpossibleDependency as error:
            sequences: Sequence[Any] = self._call.sequences
            error.add_note(note_on(range(len(sequences[0]))[first : first + size]))
            add_item_note(error, sequences)
            error.add_note("No item of the map has started.")
            if any(each.peer.job for each in [*connection.ledger.engines.values()]):
                error.add_note("For larger jobs, give memory or cores in launcher_options.")
            raise


def _can_hold(engine: EngineInfo, options: TaskOptions) -> bool:
    peer = engine.peer
    limits = [*filter(None, (peer.usable_bytes or peer.memory_bytes, peer.memory_limit))]
    return (
        options.core_count <= peer.core_count
        and all(options.memory_bytes <= each for each in limits)
        and (options.engine_ids is None or engine.engine_id in options.engine_ids)
        and {*options.labels} <= {*engine.labels}
        and all(engine.resources.get(k, 0) >= each for k, each in options.resources.items())
    )
