"""A saved map as a client sees it, wherever its files are."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Sequence

import msgspec

from parallelz.cache.log_files import Location, Stored
from parallelz.client.saved.hosts import Ask, own_home
from parallelz.client.saved.results import Results
from parallelz.client.saved.transfers import Meter, RemoteShelf
from parallelz.ids import TaskId, task_id_of
from parallelz.store.saved_maps import About, Attempt, digest_of_name, key_of
from parallelz.store.saved_requests import Open, Write

_ATTEMPT = key_of("attempt")


class SavedMap:
    """The stored calls and results of a map with ``save_as``, on this host or another.

    They are in `folder`, on the host where the function `ask` runs its requests.
    """

    def __init__(self, ask: Ask, folder: str, about: About) -> None:
        self.ask, self.folder, self.about = ask, folder, about
        self.results = Results(ask, folder, about.name)
        self._calls = RemoteShelf(ask, folder, "calls")

    @classmethod
    def find(cls, ask: Ask, name: str) -> SavedMap | None:
        """Open the map that was submitted with ``save_as=name``; return None if there is none.

        Raise OSError if the map is damaged or not safe to unpickle.
        """
        found = ask(Open(own_home(), digest_of_name(name)))
        return None if found is None else cls(ask, *found)

    def add_calls(self, records: Iterable[tuple[bytes, Stored]]) -> None:
        """Write the map's pickled functions and arguments to its files, as keys with data."""
        self._calls.add(records, f"Saving the calls of {self.about.name!r}")

    def find_calls(self, keys: Iterable[bytes]) -> dict[bytes, Stored]:
        """Fetch the pickled functions or arguments that a saved map has under these keys.

        Keys whose data is missing or damaged are left out of the returned dict.
        """
        known = {key: self._index[key] for key in keys if key in self._index}
        found = zip(known, self._read([*known.values()]), strict=True)
        return {key: record for key, record in found if record is not None}

    def request_to_add(self, attempt: Attempt) -> Write:
        """Return an unsent request that records which tasks compute a saved map's items.

        `attempt` has the task ids and the items of one submission. With that record, another
        program can ask the controller whether an item without a result is still running.
        """
        return self._calls.request_to_add(_ATTEMPT, msgspec.msgpack.encode(attempt))

    def latest_tasks(self) -> dict[int, tuple[TaskId, float]]:
        """Return the id and submission time of each item's latest task, by the item's index."""
        found = self._read([each.location for each in self._calls.scan({}, key=_ATTEMPT)])
        attempts = [msgspec.msgpack.decode(each[0], type=Attempt) for each in found if each]
        return {
            item: (task_id_of(each.session_id, number), each.submitted_s)
            for each in sorted(attempts, key=lambda each: each.submitted_s)
            for number, item in enumerate(each.items, each.first_number)
        }

    @functools.cached_property
    def _index(self) -> dict[bytes, Location]:
        return {each.key: each.location for each in self._calls.scan({})}

    def _read(self, locations: Sequence[Location]) -> list[Stored | None]:
        label = f"Fetching the calls of {self.about.name!r}"
        return self._calls.read(locations, Meter(label, sum(each.nbytes for each in locations)))
