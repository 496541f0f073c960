"""Cuts the items of a map into slices and pickles them; see `protocol.slices`."""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice, repeat
from typing import Any, cast

from parallelz.client.wire.outgoing.call_pickler import CallPickler
from parallelz.client.wire.outgoing.copies import BYTES_MAX
from parallelz.protocol.buffers import Frame, SharedBuffer
from parallelz.protocol.slices import (
    CELL_BYTES,
    CODES,
    FLAT_COUNT_MAX,
    PACKED_BYTES_MIN,
    SLICE_COUNT_MAX,
    Items,
    Numbers,
    Pickles,
    RangeCalls,
    Shape,
    fits,
)
from parallelz.serialize.by_value import inherited
from parallelz.serialize.by_value.captured import members_of
from parallelz.serialize.by_value.class_cache import Classes
from parallelz.serialize.item_pickler import ItemPickler, dump_flat
from parallelz.serialize.payload import (
    PLAIN,
    Call,
    members_of_classes,
)

ROW_LENGTH_MAX = 64  # of a tuple of numbers that is not pickled
SLICE_BYTES = 2 * 1024 * 1024  # a slice of this size gets no more items


def calls_of(kind: int, sequences: Sequence[Iterable[object]]) -> Iterator[Call]:
    """Return the call for each item of a map, without reading the sequences yet."""
    kwargs: dict[str, object] = {}
    return zip(repeat(kind), zip(*sequences, strict=False), repeat(kwargs))


def known_count(sequences: Sequence[Any]) -> int:
    """Return how many items a map has; 0 if that is unknown, as for a generator."""
    try:
        return min(map(len, sequences))
    except (TypeError, OverflowError):
        return 0


def number_slices(kind: int, sequences: Sequence[Any]) -> Iterator[RangeCalls | Numbers]:
    """Yield the first slices of a map, as long as its calls have the same types of numbers."""
    if kind != PLAIN or not {list, tuple, range}.issuperset(map(type, sequences)):
        return
    count = known_count(sequences)
    for start in range(0, count, FLAT_COUNT_MAX):
        columns = [each[start : min(start + FLAT_COUNT_MAX, count)] for each in sequences]
        if len(columns) == 1 and type(columns[0]) is range and fits(columns[0]):
            yield RangeCalls.of(columns[0])
        elif (numbers := _numbers_of(columns)) is not None:
            yield numbers
        else:
            return


def _numbers_of(columns: list[Sequence[Any]]) -> Numbers | None:
    """Return calls whose arguments are numbers, or one tuple of numbers; otherwise None."""
    shape: Shape = "arguments"
    if len(columns) == 1 and type(first := (rows := columns[0])[0]) is tuple:
        width, shape = len(first), "tuple"
        if not (0 < width <= ROW_LENGTH_MAX and all(type(each) in CODES for each in first)):
            return None
        if set(map(type, rows)) != {tuple} or set(map(len, rows)) != {width}:
            return None
        flat = [*chain.from_iterable(rows)]
        columns = [flat[place::width] for place in range(width)]
    codes = [CODES.get(type(column[0])) for column in columns]
    if None in codes or any(len(set(map(type, column))) > 1 for column in columns):
        return None
    cells = memoryview(bytearray(CELL_BYTES * len(columns) * len(columns[0])))
    for place, (code, column) in enumerate(zip(cast("list[Any]", codes), columns, strict=True)):
        try:
            cells.cast(code)[place :: len(columns)] = array(code, column)
        except OverflowError:
            return None
    return Numbers("".join(map(str, codes)), bytes(cells), shape)


class Slicer:
    """Reads the calls of a map as far as they are needed, and pickles one slice at a time.

    Parameters
    ----------
    pack
        Copies slices that are too large for a message into shared memory, if there is any.
    joint
        Knows which objects the function refers to. Calls that share them fit into no slice.

    Attributes
    ----------
    calls
        The calls that were read and are in no slice yet.
    classes
        The classes of the program that the slices need.
    """

    def __init__(
        self,
        unread: Iterator[Call],
        pack: Callable[[Sequence[Frame]], SharedBuffer | None],
        joint: CallPickler,
    ) -> None:
        self._unread = unread
        self._pack = pack
        self._joint = joint
        self._pickler: ItemPickler | None = None
        self._framed_bytes = 0
        self._count = SLICE_COUNT_MAX  # of the calls that are read at once
        self.calls: list[Call] = []
        self.classes: Classes = {}

    def read(self) -> bool:
        """Fill `calls`; return whether there are any."""
        if not self.calls:
            self.calls = list(islice(self._unread, self._count))
        return bool(self.calls)

    def pickled(self) -> Items | None:
        """Return a slice of the first calls, or None if one of them needs `payload.dump`.

        That is also so once the frames of the map take `BYTES_MAX`, because `Copies` knows when
        it can avoid further copies.
        """
        with inherited.comparing(self._joint.comparison):
            return self._pickled()

    def _pickled(self) -> Items | None:
        calls = self.calls
        # Once the items have needed the pickler, most likely all do.
        if self._pickler is None and (flat := dump_flat(calls)) is not None:
            is_tiny = len(flat[-1]) * FLAT_COUNT_MAX < SLICE_BYTES // 4
            self._count = FLAT_COUNT_MAX if is_tiny else SLICE_COUNT_MAX
            return flat
        if self._framed_bytes > BYTES_MAX:
            return None
        if self._pickler is None:
            self._pickler = ItemPickler(watched=self._joint.ids)
            self.classes = self._pickler.classes
        self._count = SLICE_COUNT_MAX
        parts: list[Frame] = []
        sizes: list[int] = []
        nbytes = 0
        for item in map(self._pickler.dump, islice(calls, SLICE_COUNT_MAX)):
            if isinstance(item, bytes):
                parts.append(item)
                size = len(item)
            elif item is None:
                return None
            else:
                parts += item
                size = sum(map(len, item))
                self._framed_bytes += size
            sizes.append(size)
            if (nbytes := nbytes + size) >= SLICE_BYTES:
                break
        may_share, self._pickler.has_watched = self._pickler.has_watched, False
        taken = calls[: len(sizes)]
        if (may_share and self._joint.shares(taken)) or self._overlaps_classes(taken):
            return None
        if len(parts) == len(sizes) and nbytes < len(sizes) * PACKED_BYTES_MIN:
            return parts  # type: ignore[return-value]
        return Pickles.of(sizes, self._pack(parts) or memoryview(b"".join(parts)))

    def _overlaps_classes(self, calls: list[Call]) -> bool:
        ids = members_of_classes(self.classes)
        return bool(ids) and not ids.isdisjoint(members_of(calls, is_carried=True))
