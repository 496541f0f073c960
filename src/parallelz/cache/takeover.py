"""Gives a version of a function the results of another: all that are meant, or else none.

The other version stays as it is. All functions that write may raise OSError.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

from parallelz.cache.log_files import (
    AUXILIARY,
    HEADER_BYTES,
    Location,
    Stored,
    open_own,
    pieces_of,
    read_body,
    records_in,
)
from parallelz.cache.logs import ACCEPTED, DROPPED, PENDING, Log
from parallelz.cache.shelf import CELLS, NOTES, Shelf, auxiliary_key
from parallelz.cache.task_times import TIMES, record_of_times, times_in
from parallelz.cache.versions import Version
from parallelz.ids import digest_of
from parallelz.protocol.buffers import Frame
from parallelz.system.files import open_fd, remove, rename

ABANDONED_S = 600.0  # after so long without progress, a takeover counts as killed


def logs_to_take(shelf: Shelf, logs: Iterable[Log]) -> list[Log]:
    """Return those of another version's logs that have more than `shelf` has of them."""
    held = {(each.origin, each.stem): each.nbytes for each in shelf.present_logs()}
    return [
        each
        for each in logs
        if each.origin != shelf.digest and each.nbytes > held.get((each.origin, each.stem), -1)
    ]


def link_logs(shelf: Shelf, own: Version, earlier: Shelf, logs: Iterable[Log]) -> None:
    """Add whole logs of `earlier` to `shelf`, which belongs to the version `own`."""
    _drop_abandoned(shelf)
    if not (lacking := logs_to_take(shelf, logs)):
        return
    with _batch_in(shelf, own) as batch:
        for log in lacking:
            old, new = earlier.path / log.name, shelf.path / log.name_in(batch)
            try:
                os.link(old, new)
            except OSError:  # AFS and older BeeGFS have no links between folders
                with open_own(old) as source, open(new, "wb", opener=open_fd) as target:
                    shelf.make_room(log.nbytes, spared=earlier.path)
                    shutil.copyfileobj(source, target)
                os.utime(new, (log.written_s, log.written_s))


def copy_results(
    shelf: Shelf, own: Version, earlier: Shelf, keys: Mapping[bytes, bytes]
) -> None:
    """Add those results of `earlier` whose keys are in `keys`, under the keys that it gives."""
    chosen = _records_to_copy(earlier, keys)
    nbytes = sum(HEADER_BYTES + k.nbytes for _, records in chosen for _, k in records)
    stem = digest_of([*keys.values(), repr(earlier.logs).encode()]).hex()[:16]
    written_s = max(each.written_s for each in earlier.logs)
    copy = Log("", ACCEPTED, earlier.digest, stem, nbytes, written_s)
    _drop_abandoned(shelf)  # first, because that may have taken the room
    shelf.make_room(nbytes, spared=earlier.path)
    with _batch_in(shelf, own) as batch:
        path = shelf.path / copy.name_in(batch)
        with open(path, "wb", opener=open_fd) as target:
            for log, records in chosen:
                with open_own(earlier.path / log.name) as source:
                    for key, location in records:
                        source.seek(location.offset)
                        if body := read_body(source, location):
                            target.writelines(_pieces_of_copy(key, body, keys))
        os.utime(path, (written_s, written_s))  # which decides between two accepted results
        if any(each.stem == stem for each in shelf.present_logs()):
            remove(path)  # another program has made the same copy meanwhile
        _name_origins(shelf, batch, earlier.origins - shelf.origins - {earlier.digest})


def _pieces_of_copy(key: bytes, body: Stored, keys: Mapping[bytes, bytes]) -> list[Frame]:
    if key.endswith(TIMES):
        times = {keys[k]: each for k, each in times_in(body[0]).items() if k in keys}
        if not times:
            return []
        key, body = record_of_times([*times], [*times.values()])
    return pieces_of(key, *body)


def _name_origins(shelf: Shelf, batch: str, origins: Iterable[bytes]) -> None:
    """Add an empty log for each of these versions, by which their results name classes."""
    for origin in origins:
        empty = Log("", ACCEPTED, origin, "0", 0, 0)
        (shelf.path / empty.name_in(batch)).touch(0o600)


def _records_to_copy(
    earlier: Shelf, keys: Mapping[bytes, bytes]
) -> list[tuple[Log, list[tuple[bytes, Location]]]]:
    """Return for each log the new keys and the locations of the records to copy.

    These are the results with `keys`, and all auxiliary records that belong to no other result.
    Items are left out, because the next lookup stores those of the accepted results.
    """
    found, new_keys = [], dict[bytes, bytes | None]()
    for log in earlier.logs:
        records = []
        with open_own(earlier.path / log.name) as file:
            for key, location in records_in(file, log.name, 0, log.nbytes, skipped=CELLS):
                records.append((key, location))
                if key.endswith(AUXILIARY):
                    continue
                new = new_keys[key] = keys.get(key)
                if not location.frame_count and file.read(1) == NOTES:
                    notes = NOTES + file.read(location.nbytes - 1)
                    new_keys[auxiliary_key(key, notes)] = new and auxiliary_key(new, notes)
        found.append((log, records))
    return [
        (log, [(new, at) for key, at in records if (new := new_keys.get(key, key))])
        for log, records in found
    ]


@contextlib.contextmanager
def _batch_in(shelf: Shelf, own: Version) -> Iterator[str]:
    """Yield the name of a batch of logs, which all begin to count when the block succeeds."""
    shelf.create(own.function, own.parts, own.defaults)
    batch = os.urandom(4).hex()
    mark = shelf.path / (batch + PENDING)
    mark.touch(0o600)
    try:
        yield batch
        os.unlink(mark)  # which fails if another program has dropped the batch
    except BaseException:
        _drop(shelf, batch)
        raise
    shelf.refresh()


def _drop_abandoned(shelf: Shelf) -> None:
    for mark in (*shelf.path.glob(f"*{PENDING}"), *shelf.path.glob(f"*{DROPPED}")):
        with contextlib.suppress(OSError):  # its program has finished meanwhile
            active_s = max(k.stat().st_mtime for k in (mark, *_logs_of(shelf, mark.stem)))
            if time.time() - active_s > ABANDONED_S:
                _drop(shelf, mark.stem)


def _drop(shelf: Shelf, batch: str) -> None:
    """Delete a batch unless it is complete. If that fails, it still does not count."""
    dropped = shelf.path / (batch + DROPPED)
    with contextlib.suppress(OSError):
        if not dropped.exists():
            rename(shelf.path / (batch + PENDING), dropped)
        for path in (*_logs_of(shelf, batch), dropped):
            remove(path)


def _logs_of(shelf: Shelf, batch: str) -> Sequence[Path]:
    return [*shelf.path.glob(f"*_{batch}.log")]
