"""Writes the pickled calls and functions of a saved map to its files, and reads them back."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from parallelz.cache.log_files import Stored
from parallelz.client.saved.saved_map import SavedMap
from parallelz.client.wire.outgoing.slicing import PreparedTask
from parallelz.errors import NotRecorded
from parallelz.ids import Digest
from parallelz.protocol.buffers import Frame, view_of
from parallelz.serialize.functions.definitions import Definition
from parallelz.serialize.payload import Payload
from parallelz.store.deduplication import CHUNK_BYTES_MIN, Deduplicator, Extent, restored
from parallelz.store.saved_maps import key_of

_Data = bytes | list[list[Extent]]
"""A payload's data, whose frames are those of the record; or the extents of data and frames."""

# With the digest of a call's function, or the name and the parts of a definition.
_decode_call = msgspec.msgpack.Decoder(tuple[_Data, Digest]).decode
_decode_definition = msgspec.msgpack.Decoder(tuple[_Data, str, list[Digest]]).decode


def records_of(tasks: Sequence[PreparedTask]) -> Iterator[tuple[bytes, Stored]]:
    """Yield the keys and data under which the pickled calls of a saved map are stored.

    Each function is stored once, and so is large data that several calls share.
    """
    shared = Deduplicator()

    def record(key: bytes, payload: Payload, *more: object) -> tuple[bytes, Stored]:
        return key, (msgspec.msgpack.encode((_data_of(payload, shared), *more)), ())

    functions = {task.definition.digest: task.definition for task in tasks}.values()
    for each in {d.digest: d for f in functions for d in (*f.parts, f)}.values():
        parts = [part.digest for part in each.parts]
        yield record(key_of("definition", each.digest), each.payload, each.name, parts)
    for item, task in enumerate(tasks):
        if task.call is None:  # otherwise it needs results of other tasks
            yield record(key_of("call", item), task.payload, task.definition.digest)
    for number, blob in enumerate(shared.blobs):
        yield key_of("blob", number), (b"", [blob])


def _data_of(payload: Payload, shared: Deduplicator) -> _Data:
    if not payload.buffers and len(payload.data) <= CHUNK_BYTES_MIN:
        return payload.data
    views = [memoryview(payload.data), *map(view_of, payload.buffers)]
    end = 1 if payload.data else 2  # a large pickle is the first frame
    return [*map(shared.add_pickle, views[:end]), *map(shared.add_buffer, views[end:])]


def saved_tasks(saved: SavedMap, items: Iterable[int]) -> dict[int, PreparedTask]:
    """Read the pickled function and arguments of a saved map's items, to run them again.

    Raise `NotRecorded` if the call of an item is not in the map's files.
    """
    calls = {
        item: (*_decode_call(stored), frames)
        for item, (stored, frames) in _records(saved, "call", items).items()
    }
    definitions = {}
    digests = {digest for _, digest, _ in calls.values()}
    while digests:  # the functions, and then their parts
        for digest, (stored, frames) in _records(saved, "definition", digests).items():
            definitions[digest] = (*_decode_definition(stored), frames)
        digests = {part for each in definitions.values() for part in each[2]} - {*definitions}
    all_data = [each[0] for each in calls.values()] + [each[0] for each in definitions.values()]
    blobs = _records(saved, "blob", {number for data in all_data for number in _blobs_in(data)})

    def blob(number: int) -> Frame:
        return blobs[number][1][0]

    def payload(data: _Data, frames: Sequence[Frame]) -> Payload:
        if isinstance(data, bytes):
            return Payload(data, frames)
        first, *others = (restored(extents, blob) for extents in data)
        return Payload(bytes(first), others)

    @functools.cache
    def definition(digest: Digest) -> Definition:
        data, name, parts, frames = definitions[digest]
        return Definition(digest, name, payload(data, frames), tuple(map(definition, parts)))

    return {
        item: PreparedTask(definition(digest), payload(data, frames), None)
        for item, (data, digest, frames) in calls.items()
    }


def _records[K](saved: SavedMap, kind: str, names: Iterable[K]) -> dict[K, Stored]:
    """Fetch stored calls, functions or shared data of a saved map, and return them by name."""
    keys = {name: key_of(kind, name) for name in names}
    found = saved.find_calls(keys.values())
    if len(found) < len(keys):
        raise NotRecorded(
            f"{saved.about.name!r} cannot be completed, because the call of an item is not"
            " saved: it had an AsyncResult as an argument, or its file is incomplete"
        )
    return {name: found[key] for name, key in keys.items()}


def _blobs_in(data: _Data) -> list[int]:
    return (
        [] if isinstance(data, bytes) else [each.blob for extents in data for each in extents]
    )
