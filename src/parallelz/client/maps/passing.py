"""Decides how the data of `parallelz.map` reaches its tasks; see `serialize.map_data`.

Samples only decide which way is quicker. Whether a way keeps all references between objects is
checked for every item, and if it does not, each call is pickled whole, as for any view.
"""

from __future__ import annotations

import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property, partial
from itertools import chain, islice
from types import FunctionType
from typing import Any

from parallelz.client.maps.map_function import MapFunction
from parallelz.client.wire.outgoing.arguments import pickling
from parallelz.client.wire.outgoing.call_pickler import CallPickler
from parallelz.client.wire.outgoing.definitions import Fixed
from parallelz.client.wire.outgoing.slicing import calls_of, known_count
from parallelz.client.wire.pending.submission import Submission
from parallelz.errors import SerializationError
from parallelz.protocol.known_definitions import DEFINITIONS_BYTES_MAX
from parallelz.protocol.safe_strings import printable
from parallelz.protocol.slices import SLICE_COUNT_MAX
from parallelz.serialize.by_value.captured import Survey, members_of
from parallelz.serialize.by_value.inherited import Comparison, Inherited, comparing
from parallelz.serialize.by_value.pickler import VALUE_BYTES_MAX
from parallelz.serialize.conditions import dependent
from parallelz.serialize.functions.cache import name_of
from parallelz.serialize.functions.definitions import define, with_rows
from parallelz.serialize.functions.whole_script import call_with_script
from parallelz.serialize.item_pickler import SMALL_BYTES_MAX
from parallelz.serialize.lazy_input.passive import are_in_memory
from parallelz.serialize.map_data import repeats
from parallelz.serialize.map_data.copy_time import CopyTime
from parallelz.serialize.map_data.copying import Row, is_plain
from parallelz.serialize.map_data.records import LENGTH_MAX, fields_of
from parallelz.serialize.map_data.rows import RowSource
from parallelz.serialize.map_data.shared_values import (
    COUNT_MIN,
    SharedPickles,
    SharedValue,
    objects_in,
    repeated_in,
    repeated_in_records,
    shared_numbers_in,
    with_placeholders,
)
from parallelz.serialize.mutable_members import Members, overlap
from parallelz.serialize.payload import PLAIN, SIMPLE_TYPES, Call, dump, members_of_classes
from parallelz.serialize.reducers.arrays import array_type
from parallelz.serialize.reducers.table import by_name, copied_generators
from parallelz.structures.chunks import chunked
from parallelz.system.memory.gc_pause import collection_paused
from parallelz.transport.sockets import host_id

SAMPLE_COUNT = 4
SAMPLE_STEP_MIN = 32  # so that the sample takes a small part of the time for all items
BUSY_SHARE = 0.8  # a program that pickles for less of its time may still keep its workers busy

Passed = tuple[Fixed, Sequence[Any]]
"""The function and the sequences to submit; no sequences if the items travel as they are."""


def passed(
    of_map: MapFunction,
    function: Any,  # noqa: ANN401 - any callable
    sequences: Sequence[Any],
) -> tuple[Any, tuple[Any, ...]]:
    """Return the function and the sequences to submit for a map."""
    columns = sequences if are_in_memory(sequences) and known_count(sequences) else ()
    with collection_paused(), of_map.sharing_files():
        plan = _Plan(of_map, function, columns)
        (function, sent), _ = pickling(None, plan.passed)
        if columns and plan.sends_rows:
            pickling(None, tell_of_repeats, of_map, function, sent or columns)
    return function, (*(sent or sequences),)


def tell_of_repeats(of_map: MapFunction, function: Fixed, columns: Sequence[Any]) -> None:
    """Tell the user if the copies of data that the items share may fill the memory."""
    definitions, count = of_map.connection.definitions, known_count(columns)
    rows = [*islice(zip(*columns, strict=False), repeats.sample_count(count))]
    with comparing(definitions.comparison()):
        (first := Survey()).code_in(rows[0])
        if first.size.nbytes * count <= repeats.BYTES_MAX:
            return
        if CallPickler(definitions, function, ()).shares(rows[0]):  # it sends the data once
            return
        nbytes = repeats.repeated_bytes(rows)
    if text := repeats.notice_of(nbytes, count, copies=bool(of_map.mode.copies)):
        of_map.connection.copies_notice.write(text)


def watching_copies(
    of_map: MapFunction, sequences: Sequence[Any], submit: Callable[..., Submission]
) -> Callable[..., Submission]:
    """Return ``submit(function, *calls)`` for a lazy map, with notices of costly copies."""
    connection, copy_time = of_map.connection, CopyTime(BUSY_SHARE)
    is_first = True

    def timed(function: Fixed, *calls: Call) -> Submission:
        nonlocal is_first
        since_s = time.perf_counter()
        with of_map.sharing_files():
            if is_first and not _has_stand_ins(sequences):
                pickling(None, tell_of_repeats, of_map, function, sequences)
            is_first = False
            submission = submit(function, *calls)
        share = copy_time.add(since_s)
        if share and (connection.definitions.heritage or repeated_in(sequences, COUNT_MIN)):
            connection.copies_notice.show(share)
        return submission

    return timed if are_in_memory(sequences) else submit


class _Plan:
    """The way for one map. Without `columns`, only its function is concerned.

    Attributes
    ----------
    sends_rows
        Whether each call has its row, and reading one waits for no task. Known after `passed`.
    """

    def __init__(
        self,
        of_map: MapFunction,
        function: Any,  # noqa: ANN401 - any callable
        columns: Sequence[Any],
    ) -> None:
        connection, copies = of_map.connection, bool(of_map.mode.copies)
        self._definition_of = of_map.definition_of
        self._connection, self._definitions = connection, connection.definitions
        self._function, self._columns, self._copies = function, columns, copies
        self._numbers = range(min(map(len, columns), default=0))
        self._source = RowSource("" if copies else secrets.token_hex(8), copies=copies)
        heritage = self._definitions.heritage
        self._heritage = heritage if heritage and heritage.mode.fresh_workers else None
        self.sends_rows = False

    def passed(self) -> Passed:
        if self._heritage and not self._copies:
            return self._by_number() if self._may_inherit() else self._as_they_are()
        if not self._columns or (
            self._copies and self._read(self._sample).size.nbytes < SMALL_BYTES_MAX
        ):
            return self._as_they_are()
        if _has_stand_ins(self._columns):
            return self._as_they_are()
        self.sends_rows = True
        shared, records = self._shared(), dict[int, object]()
        rows = (
            with_placeholders(self._rows(), shared.placeholders, records)
            if shared.values
            else []
        )
        is_entangled = bool(rows) and self._is_entangled(shared, rows, records)
        if not self._copies and (
            is_entangled
            or self._share_deeper_parts(shared)
            or self._overlaps_function(rows or self._rows())
        ):
            return self._carried()
        if deeper := self._shared_in_records(shared, is_entangled=is_entangled):
            shared, rows = deeper
        elif is_entangled:
            if shared.nbytes > VALUE_BYTES_MAX:  # `CallPickler` sends large arguments once
                return self._as_they_are()
            shared, rows = SharedPickles(), []
        if self._may_inherit() and self._forks_should_copy(shared, rows or self._rows()):
            return self._by_number(shared)
        if not rows or self._history_needs_whole(shared, rows):
            return self._as_they_are()
        return self._with_source(self._source, shared), [*zip(*rows, strict=True)]

    # -- the ways --------------------------------------------------------------------------

    def _as_they_are(self) -> Passed:
        return self._fixed if self._copies else self._with_source(self._source), ()

    def _by_number(self, shared: SharedPickles | None = None) -> Passed:
        assert self._heritage is not None
        source = self._source._replace(
            columns=[Inherited(self._heritage, each) for each in self._columns],
            shared_ids=[*shared.placeholders] if shared else (),
            depth=shared.depth if shared else 0,
        )
        self._check_unsent()
        self.sends_rows = False
        return self._with_source(source, shared), [self._numbers]

    def _carried(self) -> Passed:
        """Send all items with the function, so that one copy has all their references."""
        survey = self._read(self._columns)
        if not survey.is_complete:
            return self._as_they_are()  # then an error names its item
        size, worker_count = survey.size, len(self._connection.ledger.engines)
        if size.nbytes > DEFINITIONS_BYTES_MAX:  # each host holds them, and each worker loads
            held_bytes = size.buffer_bytes * len(self._hosts)
            held_bytes += (size.nbytes - size.buffer_bytes) * worker_count
            if held_bytes > self._read(self._sample[0]).size.nbytes * len(self._numbers):
                return self._as_they_are()
        self._check_unsent()
        self.sends_rows = False
        self._fixed = self._fix(partial(call_with_script, [*self._columns], self._function))
        return self._with_source(self._source._replace(is_carried=True)), [self._numbers]

    def _with_source(self, source: RowSource, shared: SharedPickles | None = None) -> Fixed:
        definition, pickles = self._fixed.definition, None
        if shared and shared.values:
            pickles = shared.joined()
            definition = self._definitions.with_classes(definition, shared.classes)
            call = (PLAIN, (*shared.values,), dict[str, object]())
            self._definitions.versions.note_arguments(definition.name, call)
            self._connection.linter.check_unsent(definition.name, [call], 2, self._function)
        definition = with_rows(definition, source, pickles, self._definitions.values.of_frames)
        return self._fixed._replace(definition=definition)

    @cached_property
    def _fixed(self) -> Fixed:
        heritage, function = self._heritage, self._function
        if heritage is None or self._copies:
            return self._fix(function)
        if type(function) is partial and function.func is call_with_script:
            function = function.args[1]  # forks have the whole script
        found = Comparison(heritage).reference(function)
        if found is None or isinstance(function, FunctionType | dependent):
            return self._fix(function)
        linter = self._connection.linter
        with comparing(Comparison(heritage)):
            definition = define(printable(name_of(function)), linter.checking(dump, found))
            linter.check_function(function, definition)
            ids = members_of(function).keys() if heritage.may_overlap else set[int]()
        return Fixed(self._definition_of(definition), function, ids)

    def _fix(self, function: Callable[..., object]) -> Fixed:
        definition = self._definition_of(function)
        return Fixed(definition, function, self._definitions.ids_reached_by(function))

    def _check_unsent(self) -> None:
        calls = [*islice(calls_of(PLAIN, self._columns), SAMPLE_STEP_MIN)]
        name = self._fixed.definition.name
        self._connection.linter.check_unsent(name, calls, 1, self._function)

    # -- what the items consist of ---------------------------------------------------------

    def _rows(self) -> Iterator[Row]:
        return zip(*self._columns, strict=False)

    @cached_property
    def _sample(self) -> list[Row]:
        step = max(len(self._numbers) // SAMPLE_COUNT + 1, SAMPLE_STEP_MIN)
        return [tuple(each[k] for each in self._columns) for k in self._numbers[::-step]]

    def _read(self, data: object) -> Survey:
        survey = Survey()
        with comparing(self._definitions.comparison()):
            survey.code_in(data)
        return survey

    def _may_inherit(self) -> bool:
        if self._heritage is None or all(type(each) is range for each in self._columns):
            return False
        return all(map(self._heritage.has, self._columns)) and not _has_stand_ins(self._columns)

    @cached_property
    def _hosts(self) -> set[str]:
        return {each.peer.host_id for each in [*self._connection.ledger.engines.values()]}

    @property
    def _count_min(self) -> int:
        """A value that occurs so often is cheaper to send to every host than with its items."""
        return max(len(self._hosts) + 1, COUNT_MIN)

    def _shared(self) -> SharedPickles:
        """Pickle the shared arguments, and the shared fields of tuples, lists and dicts."""
        shared, bytes_min = SharedPickles(), SMALL_BYTES_MAX if self._copies else 0
        is_remote = bool(self._hosts - {host_id()})
        for value in repeated_in(self._columns, self._count_min).values():
            # `CallPickler` sends further large ones once, and only to the hosts that need them.
            if (shared.nbytes if is_remote else shared.overlap_bytes) > DEFINITIONS_BYTES_MAX:
                break
            if not self._add(shared, value, bytes_min):
                return SharedPickles()
        return shared

    def _shared_in_records(
        self, near: SharedPickles, *, is_entangled: bool
    ) -> tuple[SharedPickles, list[Row]] | None:
        """Return these and deeper values, as in attributes, and the rows that refer to them.

        Return None if there are no deeper ones, or if sharing them would separate objects. The
        `near` ones may be entangled only because they also lie deeper.
        """
        rest = self._read(with_placeholders(self._sample, near.placeholders, {}))
        if rest.size.nbytes < SMALL_BYTES_MAX:
            return None
        shared, known = SharedPickles(), {*repeated_in(self._columns, self._count_min)}
        for depth, found in enumerate(repeated_in_records(self._columns, self._count_min)):
            for key, value in found.items():
                if key not in known and not _is_stand_in(type(value)):
                    known.add(key)
                    if not self._add(shared, value, SMALL_BYTES_MAX):
                        return None
                    # Each node of a graph would bring all others.
                    if shared.repeated_count > LENGTH_MAX * len(self._numbers):
                        return None
                if key in shared.placeholders or key in near.placeholders:
                    shared.depth = depth
        if not (shared.values or (is_entangled and shared.depth)):
            return None
        if not all(self._add(shared, each, 0) for each in near.values):
            return None
        records: Members = {}
        rows = with_placeholders(self._rows(), shared.placeholders, records, shared.depth)
        return None if self._is_entangled(shared, rows, records) else (shared, rows)

    def _add(self, shared: SharedPickles, value: object, bytes_min: int) -> bool:
        """Pickle a shared value if that pays; return False if it cannot be pickled."""
        if self._heritage and not self._fixed.ids and _is_small_array(value):
            return True  # forks copy these without any pickle
        with comparing(self._definitions.comparison()):
            try:
                self._connection.linter.checking(shared.add, value, bytes_min)
            except SerializationError:  # it comes again, with the number of its item
                return False
        return True

    def _share_deeper_parts(self, shared: SharedPickles) -> bool:
        """Return whether rows share so much, as in attributes, that engines should get all."""
        if len(self._numbers) < COUNT_MIN:
            return False
        ends = [tuple(each[k] for each in self._columns) for k in (0, self._numbers[-1])]
        ends = with_placeholders(ends, shared.placeholders, {})
        both_bytes = self._read(ends).size.nbytes
        common_bytes = sum(self._read(each).size.nbytes for each in ends) - both_bytes
        extra_bytes = (both_bytes - common_bytes) / 2 * len(self._connection.ledger.engines)
        return common_bytes > max(extra_bytes, SMALL_BYTES_MAX)

    def _forks_should_copy(self, shared: SharedPickles, rows: Iterable[Row]) -> bool:
        """Return whether forks should copy their rows, which is slower for small ones."""
        copied_generators.clear()
        sample = with_placeholders(self._sample, shared.placeholders, {}, shared.depth)
        rest = self._read(sample)
        if not rest.is_complete or copied_generators:  # sending them gives the messages
            return False
        if self._fixed.ids and rest.size.buffer_bytes < rest.size.nbytes / 2:
            return False  # looking for an overlap would take as long as sending them
        is_large = rest.size.nbytes >= SMALL_BYTES_MAX * len(self._sample)
        return is_large and not self._overlaps_function(rows)

    def _history_needs_whole(self, shared: SharedPickles, rows: list[Row]) -> bool:
        """Return whether each item must bring its shared values, so that `resubmit` works.

        The history has a lower limit for a function with its data than for a map's items.
        """
        if self._heritage or not self._copies:
            return False
        from parallelz.store.record import RECORD_BYTES_MAX, keeps  # slow to import

        together_bytes = self._fixed.definition.payload.nbytes + shared.nbytes
        if keeps(together_bytes) or not keeps(max(shared.sizes)):
            return False
        numbers = chain.from_iterable(map(shared_numbers_in, rows))
        return sum(shared.sizes[number] for number in numbers) <= RECORD_BYTES_MAX

    # -- references that must stay ---------------------------------------------------------

    def _overlaps_function(self, rows: Iterable[Row]) -> bool:
        if not self._fixed.ids:
            return False
        joint = CallPickler(self._definitions, self._fixed, ())
        with comparing(joint.comparison):
            return any(map(joint.shares, _objects_of(rows)))

    def _is_entangled(self, shared: SharedPickles, rows: list[Row], records: Members) -> bool:
        """Return whether a task would reach a part of a shared value in a second way.

        The same goes for the `records` that have got placeholders.
        """
        members: Members = {}
        for each in shared.members:
            members |= each
        if len(members) < sum(map(len, shared.members)) and _meet(shared, rows):
            return True
        if not (members.keys().isdisjoint(records) and self._fixed.ids.isdisjoint(records)):
            return True
        ids = {*records, *members_of_classes(shared.classes)}
        with comparing(self._definitions.comparison()):
            for rest in map(members_of, _objects_of(rows)):
                if overlap(members, rest) or not ids.isdisjoint(rest):
                    return True
        return self._overlaps_function([(*shared.values,)])


def _has_stand_ins(columns: Sequence[Any]) -> bool:
    """Return whether items only get their values in a call, as the results of tasks do."""
    arguments = objects_in(columns)
    kinds = {*map(type, arguments)}
    if not kinds <= SIMPLE_TYPES:
        kinds.update(map(type, chain.from_iterable(map(fields_of, arguments))))
    return any(map(_is_stand_in, kinds))


def _is_stand_in(kind: type) -> bool:
    return str(kind.__module__).startswith("parallelz.")


def _is_small_array(value: Any) -> bool:  # noqa: ANN401 - any object
    is_array = type(value) is array_type()
    return is_array and is_plain(value) and value.nbytes <= VALUE_BYTES_MAX


def _objects_of(rows: Iterable[Row]) -> Iterator[list[object]]:
    """Yield the arguments that may have members, in groups, so that memory stays bounded."""
    skipped = {*SIMPLE_TYPES, SharedValue}
    objects = (each for each in chain.from_iterable(rows) if type(each) not in skipped)
    return map(list, chunked(objects, SLICE_COUNT_MAX))


def _meet(shared: SharedPickles, rows: list[Row]) -> bool:
    """Return whether one row has several of the shared values that overlap others."""
    counts = Counter(chain.from_iterable(shared.members))
    overlapping = {
        number
        for number, members in enumerate(shared.members)
        if any(counts[key] > 1 and by_name(each) is None for key, each in members.items())
    }
    return any(len(overlapping & shared_numbers_in(row)) > 1 for row in rows)
