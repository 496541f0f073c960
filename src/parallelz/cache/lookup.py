"""Finds the cached results of a function's calls, without engines or a connection."""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from parallelz.cache.engines import Engines, check_engines
from parallelz.cache.entries import (
    Entries,
    FormerEntries,
    Located,
    read_located,
)
from parallelz.cache.log_files import Stored
from parallelz.cache.messages import MissReasons, refusal_for
from parallelz.cache.reading_notice import ReadingNotice
from parallelz.cache.shelf import key_with_shared_data
from parallelz.cache.storage import Cache, shelf_name
from parallelz.cache.stored_items import Items
from parallelz.errors import CannotCache
from parallelz.ids import digest_of
from parallelz.seeds.streams import Streams
from parallelz.serialize.fingerprints.calls import DIGEST_START, CallKeys, Context, add_digests
from parallelz.serialize.fingerprints.changed_modules import ChangeDigests
from parallelz.serialize.fingerprints.engine_versions import EngineVersions
from parallelz.serialize.fingerprints.surplus import may_be_same, surplus_in
from parallelz.serialize.functions.keywords import Cells
from parallelz.serialize.inputs import with_values
from parallelz.serialize.lazy_input.passive import are_in_memory
from parallelz.serialize.module_state.reads import some_rows_of
from parallelz.serialize.payload import PLAIN, Call
from parallelz.system.imports.snapshots import Change
from parallelz.system.memory.gc_pause import collection_paused

GROUP_MAX = 1024
"""Items that are looked up together, and submitted together."""

EARLIER_COUNT_MAX = 3  # shelves of 0.6.0 to search; each has its own keys, which take time

Keys = list[tuple[bytes, Context]]


class ModuleChanges(Protocol):
    """What the program has changed in its modules."""

    def for_cache(self) -> list[Change]:
        """Return the changes that a key must include."""

    def is_read(self, change: Change) -> bool:
        """Return whether the map's code mentions what was changed."""


class _Hashed(NamedTuple):
    """The keys of some calls: those of today, of 0.6.0, and of releases before 0.2.0."""

    keys: Keys
    earlier: list[Keys]
    former: dict[int, bytes]  # by the place of the call


class Lookup:
    """Hashes a function with all that it depends on, and looks up the results of its calls.

    Look up each call once and in order, because the n-th of several equal calls has its own
    key.

    Parameters
    ----------
    changes, sequences
        What the program has changed in its modules, and the inputs of the map.
    shares_data
        Whether the map has ``copy=False``. Its tasks might change their data, so their results
        have keys of their own, where other maps do not find them.
    cells
        The grid, if the map is that of a sweep.

    Attributes
    ----------
    objection
        The first reason why a result is not stored, such as "data.csv changed while they ran".
    plain_keys
        If the caller makes this a list, `find` adds the keys that ``copy=True`` would give.

    Raises
    ------
    CannotCache
        If a result could change without its key.
    """

    def __init__(
        self,
        cache: Cache,
        function: object,
        engines: Engines,
        *,
        streams: Streams | None,
        changes: ModuleChanges | None,
        sequences: Sequence[Any],
        shares_data: bool,
        cells: Cells | None = None,
    ) -> None:
        self._cache, self._function, self._streams = cache, function, streams
        self.engines, self.changes, self._shares_data = engines, changes, shares_data
        self.name = name = shelf_name(function)
        self.objection = ""
        self.plain_keys: list[bytes] | None = None
        self._ahead: deque[tuple[_Hashed, list[Located] | None]] = deque()
        rows = some_rows_of(sequences) if changes and are_in_memory(sequences) else None
        self._rows = rows
        with refusal_for(name):
            self.keys = self._keys_with(rows, {})
            self.entries = self._entries_of(self.keys)
            self._axes = self._describe(cells.grid.given if cells else sequences)
            self._items = Items(
                cells, self.entries.shelf, name, self.keys, is_single=_is_single(sequences)
            )
            self._earlier: list[tuple[CallKeys, Entries]] = []
            for surplus in itertools.islice(self._surplus_of_shelves(), EARLIER_COUNT_MAX):
                keys = self._keys_with(rows, surplus)
                if keys.digest != self.keys.digest and cache._shelf(name, keys.digest):
                    self._earlier.append((keys, self._entries_of(keys)))
            self.former: FormerEntries | None = None
            if cache._has_shelves(name, other_than=DIGEST_START):
                with contextlib.suppress(CannotCache):  # then that release has refused it
                    keys = self._keys_with(rows, {}, is_former=True)
                    if shelf := cache._shelf(name, keys.digest):
                        self.former = FormerEntries(shelf, keys, self.entries)
        is_known = bool(self.entries.shelf or self._earlier or self.former)
        self.reasons = MissReasons(
            cache, name, self.keys, self.entries.shelf, is_known=is_known, cells=cells
        )
        self.reasons.shares_data = shares_data

    def _describe(self, axes: Sequence[object]) -> Sequence[object]:
        """Describe a new version. Return `axes` if `_note_axes` may have use for them later.

        A map that finds all its results so saves the time for that.
        """
        shelf = self.entries.shelf
        if not shelf.bytes_max:  # it is only looked at
            return ()
        if more := shelf.more():
            return axes if more["entries"] else ()
        from parallelz.cache.described import describe

        narrow_keys = functools.partial(self._keys_with, self._rows, {}, is_narrow=True)
        describe(shelf, self.keys, self._streams and self._streams.seed, narrow_keys)
        if shelf.description()["entries"]:
            self._note_axes(axes)
        return ()

    def _note_axes(self, axes: Sequence[object]) -> None:
        from parallelz.cache.described import note_axes

        self._axes = ()
        note_axes(self.entries.shelf, self.keys, axes)

    def _entries_of(self, keys: CallKeys) -> Entries:
        return Entries(self._cache, self.name, keys, self._object, self.engines.files)

    def _object(self, cause: str) -> None:
        self.objection = self.objection or cause

    def _keys_with(
        self,
        rows: Sequence[Sequence[object]] | None,
        surplus: Mapping[str, bytes],
        *,
        is_former: bool = False,
        is_narrow: bool = False,
    ) -> CallKeys:
        """Return the object that computes the cache keys for calls of this function.

        `rows` has the arguments of some calls, if they are known.

        To find the results of earlier releases, the keys must be computed as those did.
        `surplus` adds digests that release 0.6.0 included and this one omits, such as the
        version of parallelz. `is_former` selects the keys of releases before 0.2.0.
        `is_narrow` gives no keys, but a digest of what the code reads; see `entries_read`.
        """
        engines = self.engines
        versions = EngineVersions(engines.versions, surplus)
        more = engines.parts_of_initializers(versions)
        if self._streams is not None:
            more["the seed"] = digest_of([repr(self._streams.seed).encode()])
        if self.changes is None:
            changes = ChangeDigests((), bool, None, surplus)
        else:
            changes = ChangeDigests(
                self.changes.for_cache(), self.changes.is_read, rows, surplus
            )
        make = functools.partial(
            CallKeys,
            self._function,
            functools.partial(check_engines, engines.names),
            more,
            parts_for=changes.parts_for,
            cwd=engines.files.cwd,
            versions=versions,
            is_former=is_former,
            is_narrow=is_narrow,
            at_module=ReadingNotice(self.name).at_module,
        )
        with collection_paused():
            keys = with_values(make)
        add_digests(keys.code_states, changes.states)
        if keys.reads_environment and engines.sets_environment():
            keys.reads_environment = False  # the initializer is in the key
        return keys

    def _surplus_of_shelves(self) -> Iterator[Mapping[str, bytes]]:
        """Yield the extra digests under which release 0.6.0 may have cached this function.

        That release put more into its keys, such as the version of parallelz. There is one
        mapping for each stored version of the function that may differ from this one only in
        that way.
        """
        keys, changes = self.keys, self.changes
        if keys.versions.has_met_parallelz or (changes and changes.for_cache()):
            stored = self._cache._other_states(self.name, keys.digest)
            yield from (surplus_in(each) for each in stored if may_be_same(each, keys.parts))

    def digest_now(self) -> bytes:
        """Hash the function again. The result differs from `keys.digest` if its data does."""
        return self._keys_with(self._rows, {}).digest

    def read_once(self, values: Mapping[int, object]) -> None:
        """Declare unchanging objects that many calls share, by id, so each is hashed once."""
        for keys in (self.keys, *(each for each, _ in self._earlier)):
            keys.read_once(values)

    def look_again(self) -> None:
        """Forget the arrays and files of earlier calls."""
        for keys in (self.keys, *(each for each, _ in self._earlier)):
            keys.look_again()
        if self.former is not None:
            self.former.keys.look_again()

    def find(
        self, calls: Sequence[Call], outputs: Collection[str]
    ) -> tuple[Keys, list[Stored | str]]:
        """Return the key of each call, and what the cache has for each; see `Entries.find`.

        `outputs` names the files that cached tasks have written.
        """
        hashed, located = self._ahead.popleft() if self._ahead else (self._hash(calls), None)
        found = read_located(located or self._locate(hashed, outputs))
        if self.plain_keys is not None:
            self.plain_keys += (key for key, _ in hashed.keys)
        return _of_shared_data(hashed.keys) if self._shares_data else hashed.keys, found

    def find_whole(self, calls: Iterator[Call]) -> list[Stored] | None:
        """Return the results of all calls, or None as soon as one is missing.

        To go on after that, call `Entries.stamp_again`, and give `find` the same calls from the
        start, in groups of `GROUP_MAX`. None of them is hashed twice.
        """
        whole: list[Located] = []
        with refusal_for(self.name), collection_paused():
            while group := [*itertools.islice(calls, GROUP_MAX)]:
                hashed = self._hash(group)
                located = self._locate(hashed, ())
                if str in map(type, located):
                    self._ahead.append((hashed, None))  # its files must be checked again
                    return None
                self._ahead.append((hashed, located))
                whole += located
            found: list[Any] = read_located(whole)
        return None if str in map(type, found) else found

    def _hash(self, calls: Sequence[Call]) -> _Hashed:
        def hash_all() -> _Hashed:
            keys, former = [*map(self.keys.key_of, calls)], {}
            if self.former is not None:
                for place, call in enumerate(calls):
                    with contextlib.suppress(CannotCache):  # then that release has refused it
                        former[place], _ = self.former.keys.key_of(call)
            return _Hashed(keys, [[*map(k.key_of, calls)] for k, _ in self._earlier], former)

        hashed = with_values(hash_all)
        self.reasons.note(calls, hashed.keys)
        keys = hashed.keys
        self._items.note(calls, _of_shared_data(keys) if self._shares_data else keys)
        return hashed

    def _locate(self, hashed: _Hashed, outputs: Collection[str]) -> list[Located]:
        found = self.entries.locate(hashed.keys)
        if self.former is not None:
            for place, key in hashed.former.items():
                found[place] = found[place] or self.former.find(
                    key, hashed.keys[place][1], outputs
                )
        found = self._with_shared_data(self.entries, hashed.keys, found)
        for keys, (_, entries) in zip(hashed.earlier, self._earlier, strict=True):
            found = _merged(found, self._with_shared_data(entries, keys, entries.locate(keys)))
            if self.entries.compared_for_program is None:
                self.entries.compared_for_program = entries.compared_for_program
        if self._axes and str in map(type, found):
            self._note_axes(self._axes)
        return found

    def _with_shared_data(
        self, entries: Entries, keys: Keys, found: list[Located]
    ) -> list[Located]:
        if not self._shares_data:
            return found
        return _merged(found, entries.locate(_of_shared_data(keys)))


def calls_of(sequences: Sequence[Iterable[object]], streams: Streams | None) -> Iterator[Call]:
    """Return the calls of a map. Call this before the function is hashed."""
    rows: Iterable[tuple[object, ...]] = zip(*sequences, strict=False)
    if not all(type(each) in (list, tuple, range) for each in sequences):
        with collection_paused():
            rows = [*rows]  # now, because a generator may change the function's variables
    calls: Iterator[Call] = ((PLAIN, args, {}) for args in rows)
    return calls if streams is None else map(streams.seeded, calls, streams.indices)


def _is_single(sequences: Sequence[Any]) -> bool:
    """Return whether these are the inputs of a single call, or of a map with one item."""
    return not sequences or any(are_in_memory([k]) and len(k) == 1 for k in sequences)


def _of_shared_data(keys: Keys) -> Keys:
    return [(key_with_shared_data(key), context) for key, context in keys]


def _merged(first: list[Located], second: list[Located]) -> list[Located]:
    """Merge two cache lookups of the same calls, and prefer a stored result for each call.

    An entry that is a string means a miss, and says what has changed, if that is known.
    """
    pairs = zip(first, second, strict=True)
    return [other or each if isinstance(each, str) else each for each, other in pairs]
