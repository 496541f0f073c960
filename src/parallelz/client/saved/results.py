"""The index of a saved map's results, whose values are fetched when they are needed."""

from __future__ import annotations

import threading
import weakref
from collections.abc import Iterable, Sequence
from itertools import chain
from pathlib import Path
from typing import Any

from parallelz.cache.log_files import AUXILIARY, Location, Stored
from parallelz.client.saved.hosts import Ask, ask_here
from parallelz.client.saved.transfers import Meter, RemoteShelf
from parallelz.errors import ClientClosed, ClusterError, SerializationError
from parallelz.ids import TaskId
from parallelz.protocol.buffers import Frame
from parallelz.protocol.messages import TaskEnded
from parallelz.store.saved_maps import (
    decode_end,
    failure_key,
    frames_key,
    is_usable,
    result_key,
)
from parallelz.store.saved_requests import PAGE_BYTES, Entry


class _Page:
    """The stored results of adjacent items of a saved map, which are fetched in one request."""

    def __init__(self, results: Results) -> None:
        self.results = results
        self.locations: list[Location] = []
        self.room_bytes = PAGE_BYTES
        self._records: dict[Location, Stored | None] | None = None

    def first_of(self, copies: Sequence[Location]) -> Stored:
        """Return the first undamaged copy of a saved result, among the locations `copies`.

        The first call downloads the data of all items in this page, so that adjacent results
        need only one request. Raise SerializationError if all copies are damaged.
        """
        if self._records is None:
            with self.results.lock:
                self.room_bytes = -1
            found = self.results.fetch(self.locations)
            self._records = dict(zip(self.locations, found, strict=True))
        for record in filter(None, map(self._records.get, copies)):
            return record
        raise SerializationError(f"its file in {self.results.folder} is damaged or deleted")


class _LazyFrames(Sequence[Frame]):
    """The buffers of a saved result, which are fetched when they are first used.

    If the map's index does not contain the pickle itself, that is the first buffer.
    """

    def __init__(
        self, page: _Page, data: list[Location], frames: list[Location], frame_count: int
    ) -> None:
        self._page, self._data, self._frames = page, data, frames
        self._frame_count = frame_count

    def __len__(self) -> int:
        return len(self._data) + self._frame_count

    def __getitem__(self, key: Any) -> Any:  # noqa: ANN401 - an index or a slice
        frames = self._page.first_of(self._frames)[1] if self._frame_count else ()
        if self._data:
            frames = [decode_end(self._page.first_of(self._data)[0]).data, *frames]
        return frames[key]


class Results:
    """Looks up the results and errors in the files of a map with ``save_as``, by item.

    It holds an index of what was saved at the last `refresh`, and downloads large values only
    when they are used, because the files may be on another host. It is thread-safe.
    """

    def __init__(self, ask: Ask, folder: str, name: str) -> None:
        self.folder, self._name = folder, name
        self.lock = threading.Lock()  # for the page that is being filled
        self._shelf = RemoteShelf(ask, folder, "results")
        self._meter = Meter(f"Fetching {name!r}")
        self._entries: dict[bytes, list[Entry]] = {}
        self._offsets: dict[str, int] = {}
        self._page = weakref.ref(_Page(self))  # only its results keep it

    def refresh(self) -> None:
        """Update the index with the results and errors saved since the last call.

        Lookups see only what is in the index.
        """
        offsets = dict(self._offsets)
        for entry in self._shelf.scan(offsets, with_ends=True):
            if entry not in (known := self._entries.setdefault(entry.key, [])):
                known.append(entry)
        self._offsets = offsets

    def done_count(self) -> int:
        """Return how many items of a saved map have a result now, without reading any.

        Failed items do not count.
        """
        return len(
            {each.key for each in self._shelf.scan({}) if not each.key.endswith(AUXILIARY)}
        )

    def find(self, item: int, task_id: TaskId) -> tuple[TaskEnded, Sequence[Frame]] | None:
        """Return the saved outcome of a map's item with its buffers, or None if there is none.

        Prefer the earliest undamaged result, from any task. If the item has no result, return
        the error of the task `task_id`.
        """
        ends = self._ends(result_key(item)) or [
            each for each in self._ends(failure_key(item)) if each[0].task_id == task_id
        ]
        if not ends:
            return None
        *earlier, last = sorted(ends, key=lambda each: each[0].completed_s)
        # A new controller saves a result again if the history lacks its end.
        others = (each for each in earlier if each[0] != last[0])
        ended, entry = next((each for each in others if any(self._are_whole([each[0]]))), last)
        return ended, self._frames_of(ended, entry)

    def whole_among(self, items: Iterable[int]) -> set[int]:
        """Return those of a saved map's item indices that have an undamaged result on disk.

        The host with the files checks the data, so nothing large is downloaded.
        """
        ends = [(item, ended) for item in items for ended, _ in self._ends(result_key(item))]
        are_whole = self._are_whole([ended for _, ended in ends])
        return {item for (item, _), is_whole in zip(ends, are_whole, strict=True) if is_whole}

    def fetch(self, locations: Sequence[Location]) -> list[Stored | None]:
        """Fetch the stored data at these locations; an entry is None if its data is damaged.

        If the cluster has ended, read the files directly, provided that this host has them.
        """
        try:
            return self._shelf.read(locations, self._meter)
        except (ClientClosed, ClusterError) as error:
            if not is_usable(Path(self.folder)):
                raise ClusterError(
                    f"{error}. The result is still saved on the cluster's host: use"
                    f" parallelz.load({self._name!r}, host=...)"
                ) from None
        return RemoteShelf(ask_here, self.folder, "results").read(locations, self._meter)

    def _ends(self, key: bytes) -> list[tuple[TaskEnded, Entry]]:
        return [(decode_end(entry.end), entry) for entry in self._entries.get(key, ())]

    def _copies_of_frames(self, ended: TaskEnded) -> list[Location]:
        entries = self._entries.get(frames_key(ended), ()) if ended.frame_count else ()
        return [entry.location for entry in entries]

    def _are_whole(self, ends: Sequence[TaskEnded]) -> list[bool]:
        copies = [*map(self._copies_of_frames, ends)]
        whole = self._shelf.undamaged(chain.from_iterable(copies), f"Checking {self._name!r}")
        return [
            not (ended.frame_count and whole.isdisjoint(own))
            for ended, own in zip(ends, copies, strict=True)
        ]

    def _frames_of(self, ended: TaskEnded, entry: Entry) -> Sequence[Frame]:
        if not (ended.frame_count or entry.lacks_data):
            return ()
        data = [entry.location] if entry.lacks_data else []
        frames = self._copies_of_frames(ended)
        nbytes = sum(each.nbytes for each in data + frames)
        with self.lock:
            if (page := self._page()) is None or nbytes > page.room_bytes:
                page = _Page(self)
                self._page = weakref.ref(page)
            page.locations += data + frames
            page.room_bytes -= nbytes
            self._meter.total_bytes += nbytes
        return _LazyFrames(page, data, frames, ended.frame_count)
