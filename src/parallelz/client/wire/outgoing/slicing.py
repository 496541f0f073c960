"""Cuts the items of a map into slices and pickles them; see `protocol.slices`."""

from __future__ import annotations

import pickle
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice

from parallelz.client.wire.outgoing.call_pickler import CallPickler
from parallelz.client.wire.outgoing.copies import BYTES_MAX
from parallelz.protocol.buffers import INLINE_BYTES_MAX, Buffer
from parallelz.protocol.slices import SLICE_COUNT_MAX, RangeCalls, fits
from parallelz.serialize.by_value.captured import members_of
from parallelz.serialize.by_value.class_cache import Classes
from parallelz.serialize.item_pickler import NUMBER_TYPES, ItemPickler
from parallelz.serialize.payload import (
    PLAIN,
    PLAIN_PROTOCOL,
    Call,
    members_of_classes,
)

SLICE_BYTES = 2 * 1024 * 1024  # a slice of this size gets no more items

Row = tuple[object, ...]


def range_slices(kind: int, sequences: Sequence[Iterable[object]]) -> list[RangeCalls] | None:
    """Return the slices of a map over one range; None for other maps."""
    numbers = sequences[0]
    if kind != PLAIN or len(sequences) > 1 or type(numbers) is not range:
        return None
    if not fits(numbers[:]):  # a slice stops a whole step after its last number
        return None
    starts = range(0, len(numbers), SLICE_COUNT_MAX)
    return [RangeCalls.of(numbers[start : start + SLICE_COUNT_MAX]) for start in starts]


class Slicer:
    """Reads the items of a map as far as they are needed, and pickles one slice at a time.

    Parameters
    ----------
    kind
        Of each call; see `payload.Call`.
    pack
        Turns an item that is too large for a message into a frame.
    joint
        Knows which objects the function refers to. Calls that share them fit into no slice.

    Attributes
    ----------
    rows
        The arguments of the calls that were read and are in no slice yet.
    classes
        The classes of the program that the slices need.
    """

    def __init__(
        self,
        kind: int,
        sequences: Sequence[Iterable[object]],
        pack: Callable[[memoryview], Buffer],
        joint: CallPickler,
    ) -> None:
        self._kind = kind
        self._unread: Iterator[Row] = zip(*sequences, strict=False)
        self._pack = pack
        self._joint = joint
        self._pickler: ItemPickler | None = None
        self._framed_bytes = 0
        self.rows: list[Row] = []
        self.classes: Classes = {}

    def read(self) -> bool:
        """Fill `rows`; return whether there are any."""
        if not self.rows:
            self.rows = list(islice(self._unread, SLICE_COUNT_MAX))
        return bool(self.rows)

    def calls(self, count: int | None = None) -> list[Call]:
        """Return the calls for the first `count` rows. None: for all, also the unread ones."""
        rows = chain(self.rows, self._unread) if count is None else self.rows[:count]
        kwargs: dict[str, object] = {}
        return [(self._kind, args, kwargs) for args in rows]

    def pickled(self) -> list[Buffer] | None:
        """Return a slice of the first rows, or None if one of them needs `payload.dump`.

        That is also so once the frames of the map take `BYTES_MAX`, because `Copies` knows when
        it can avoid further copies.
        """
        kind, rows = self._kind, self.rows
        kwargs: dict[str, object] = {}
        types = set(map(type, chain.from_iterable(rows)))
        if types <= NUMBER_TYPES:
            numbers = [pickle.dumps((kind, args, kwargs), PLAIN_PROTOCOL) for args in rows]
            return [*numbers] if max(map(len, numbers)) < INLINE_BYTES_MAX else None
        if self._framed_bytes > BYTES_MAX:
            return None
        if self._pickler is None:
            self._pickler = ItemPickler(watched=self._joint.ids)
            self.classes = self._pickler.classes
        dump, items, nbytes = self._pickler.dump, list[Buffer](), 0
        for args in rows:
            item = dump((kind, args, kwargs))
            if item is None:
                return None
            nbytes += len(item)
            if isinstance(item, bytes):
                items.append(item)
            else:
                self._framed_bytes += len(item)
                items.append(self._pack(item))
            if nbytes >= SLICE_BYTES:
                break
        may_share, self._pickler.has_watched = self._pickler.has_watched, False
        taken = rows[: len(items)]
        if (may_share and self._joint.shares(taken)) or self._overlaps_classes(taken):
            return None
        return items

    def _overlaps_classes(self, rows: list[Row]) -> bool:
        ids = members_of_classes(self.classes)
        return bool(ids) and not ids.isdisjoint(members_of(rows, is_carried=True))
