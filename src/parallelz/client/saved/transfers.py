"""Moves the records of a saved map in pages, whatever their number and size."""

from __future__ import annotations

import contextlib
import io
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from parallelz.cache.log_files import Location, Stored, pieces_of, read_body
from parallelz.client.saved.hosts import Ask
from parallelz.client.wire.queries import IDS_COUNT_MAX
from parallelz.options.values import size_text
from parallelz.store.saved_maps import ShelfName, new_log_name
from parallelz.store.saved_requests import PAGE_BYTES, Entry, Range, Read, Scan, Verify, Write
from parallelz.system.output.safe_writes import write_news

QUIET_S = 2.0  # of waiting, until the first line of progress
LINE_PERIOD_S_MAX = 30.0


class Meter:
    """Prints how many bytes of a saved map have been transferred, if that is slow.

    Otherwise a long wait for another host would look like a hang. It prints lines and not a
    progress bar, because a program may fetch a few results, and never ask for the rest.
    """

    def __init__(self, label: str, total_bytes: int = 0) -> None:
        self._label, self.total_bytes = label, total_bytes
        self._done_bytes, self._waited_s = 0, 0.0
        self._due_s, self._has_begun = QUIET_S, False

    @contextlib.contextmanager
    def waiting(self) -> Iterator[None]:
        """Add the duration of a ``with`` block to the time spent waiting for the transfer.

        Only this time decides when progress is printed, so a program that computes between
        quick fetches sees no progress lines.
        """
        begin_s = time.monotonic()
        yield
        self._waited_s += time.monotonic() - begin_s

    def advance(self, nbytes: int) -> None:
        """Count `nbytes` more as transferred, and print the progress of a slow transfer."""
        self._done_bytes += nbytes
        is_over = self._done_bytes >= self.total_bytes
        if self._has_begun if is_over else self._waited_s >= self._due_s:
            self._has_begun = not is_over
            self._due_s = self._waited_s + min(self._waited_s, LINE_PERIOD_S_MAX)
            done = size_text(min(self._done_bytes, self.total_bytes))
            write_news(f"{self._label}: {done} of {size_text(self.total_bytes)}\n")


class _Stream(io.RawIOBase):
    """A read-only file that yields the bytes of several buffers, one after another.

    A saved map's records travel in pages whose boundaries differ from those of the records.
    This lets either be read from the other without joining all data in memory.
    """

    def __init__(self, buffers: Iterable[Any]) -> None:
        self._buffers, self._rest = filter(len, buffers), memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, target: Any) -> int:  # noqa: ANN401 - any buffer
        rest = self._rest or memoryview(next(self._buffers, b""))
        count = min(len(rest), len(target))
        target[:count], self._rest = rest[:count], rest[count:]
        return count


def _pages_of(locations: Iterable[Location]) -> Iterator[list[Range]]:
    page, room = [], PAGE_BYTES
    for each in locations:
        offset, end = each.offset, each.offset + each.nbytes
        while count := min(end - offset, room):
            page.append(Range(each.file, offset, count))
            offset, room = offset + count, room - count
            if not room:
                yield page
                page, room = [], PAGE_BYTES
    if page:
        yield page


class RemoteShelf:
    """Reads and writes either the stored calls or the stored results of a saved map.

    The files may be on any host, because all access goes through the function `ask`.
    """

    def __init__(self, ask: Ask, folder: str, name: ShelfName) -> None:
        self.ask, self._where = ask, (folder, name)

    def scan(
        self, offsets: dict[str, int], *, with_ends: bool = False, key: bytes | None = None
    ) -> Iterator[Entry]:
        """Yield an index entry for each stored item after `offsets`, and advance the offsets.

        `offsets` has a position for each file, so the next scan with it yields only new
        entries. `with_ends` includes how each task ended, and `key` selects the entries with
        that key.
        """
        while True:
            index = self.ask(Scan(*self._where, offsets, with_ends, key))
            yield from index.entries
            offsets.update(index.offsets)
            if index.is_complete:
                return

    def read(self, locations: Sequence[Location], meter: Meter) -> list[Stored | None]:
        """Download the records at these locations in a saved map's files, in order.

        A record is None if it is damaged or deleted.
        """

        def fetch(ranges: list[Range]) -> bytearray:
            with meter.waiting():
                page = self.ask(Read(*self._where, ranges))
            meter.advance(len(page))
            return page

        with io.BufferedReader(_Stream(map(fetch, _pages_of(locations)))) as stream:
            return [read_body(stream, each) for each in locations]

    def undamaged(self, locations: Iterable[Location], label: str) -> set[Location]:
        """Return the locations in a saved map's files whose data has a valid checksum.

        The host with the files checks them, so nothing is downloaded.
        """
        wanted, whole, done = sorted(locations), set(), 0
        meter = Meter(label, sum(each.nbytes for each in wanted))
        while some := wanted[done : done + IDS_COUNT_MAX]:
            with meter.waiting():
                answers = self.ask(Verify(*self._where, some))
            whole |= {each for each, is_whole in zip(some, answers, strict=False) if is_whole}
            meter.advance(sum(each.nbytes for each in some[: len(answers)]))
            done += len(answers)
        return whole

    def add(self, records: Iterable[tuple[bytes, Stored]], label: str) -> None:
        """Write records, each a key and its data, to a new file on the saved map's host."""
        pieces = [piece for key, stored in records for piece in pieces_of(key, *stored)]
        meter, file = Meter(label, sum(map(len, pieces))), new_log_name()
        with io.BufferedReader(_Stream(pieces)) as stream:
            for offset in range(0, meter.total_bytes, PAGE_BYTES):
                page = stream.read(PAGE_BYTES)
                with meter.waiting():
                    self.ask(Write(*self._where, file, offset, page))
                meter.advance(len(page))

    def request_to_add(self, key: bytes, data: bytes) -> Write:
        """Return an unsent request that writes one record to a new file of a saved map."""
        return Write(*self._where, new_log_name(), 0, b"".join(pieces_of(key, data, ())))
