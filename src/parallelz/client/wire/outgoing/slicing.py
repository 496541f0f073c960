"""Cuts the items of a map into slices and pickles them; see `protocol.slices`."""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice, repeat

from parallelz.client.wire.outgoing.call_pickler import CallPickler
from parallelz.client.wire.outgoing.copies import BYTES_MAX
from parallelz.protocol.buffers import Frame, SharedBuffer
from parallelz.protocol.slices import (
    CODES,
    FLAT_COUNT_MAX,
    PACKED_BYTES_MIN,
    SLICE_COUNT_MAX,
    Items,
    Numbers,
    Pickles,
    RangeCalls,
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

SLICE_BYTES = 2 * 1024 * 1024  # a slice of this size gets no more items


def calls_of(kind: int, sequences: Sequence[Iterable[object]]) -> Iterator[Call]:
    """Return the call for each item of a map, without reading the sequences yet."""
    kwargs: dict[str, object] = {}
    return zip(repeat(kind), zip(*sequences, strict=False), repeat(kwargs))


def number_slices(kind: int, sequences: Sequence[Iterable[object]]) -> list[Items] | None:
    """Return the slices of a map over a range, or a list of one type of numbers; else None."""
    numbers = sequences[0]
    if kind != PLAIN or len(sequences) > 1:
        return None
    if type(numbers) is range and fits(
        numbers[:]
    ):  # a slice stops a step after its last number
        starts = range(0, len(numbers), FLAT_COUNT_MAX)
        return [RangeCalls.of(numbers[start : start + FLAT_COUNT_MAX]) for start in starts]
    if type(numbers) is not list or not numbers or not (code := CODES.get(type(numbers[0]))):
        return None
    if len(set(map(type, numbers))) > 1:
        return None
    try:
        whole = Numbers(code, array(code, numbers).tobytes(), are_calls=True)
    except OverflowError:
        return None
    return [
        whole[start : start + FLAT_COUNT_MAX] for start in range(0, len(whole), FLAT_COUNT_MAX)
    ]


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
