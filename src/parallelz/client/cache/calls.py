"""Calls with ``cache=``: looks up their results, and submits only the missing ones.

Each item is a task of its own, so it is stored as soon as it finishes, and its result cannot
depend on how the items were divided. `serialize.fingerprints` computes the keys,
`entries` checks what tasks have used, and `store.result_cache` has the files.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import marshal
import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from types import FunctionType, ModuleType
from typing import Any, NamedTuple, cast

from parallelz.client.cache.entries import Entries, FormerEntries
from parallelz.client.cache.messages import (
    MissReasons,
    not_kept_text,
    program_text,
    refusal_for,
)
from parallelz.client.cache.reading_notice import ReadingNotice
from parallelz.client.cache.results import (
    CachedMapResult,
    CachedResult,
    Keeper,
    Key,
    add_hits,
    cache_use_of,
    submission_of_hits,
)
from parallelz.client.cache.surroundings import EngineSurroundings
from parallelz.client.initializers import state_of_step
from parallelz.client.maps.imap import Feed, LazyMapIterator
from parallelz.client.maps.map_function import MapFunction
from parallelz.client.maps.partition import items_named
from parallelz.client.maps.passing import passed
from parallelz.client.maps.seeds import Streams
from parallelz.client.results.task_group import TaskRef, cancel_soon, places_of
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.outgoing.arguments import dump_waiting, pickling
from parallelz.client.wire.outgoing.definitions import Fixed, UserFunction
from parallelz.client.wire.outgoing.initializers import Origins
from parallelz.client.wire.pending.submission import Submission
from parallelz.errors import CannotCache
from parallelz.ids import digest_of
from parallelz.options.map_mode import DEFAULT_MODE, MapMode
from parallelz.protocol.messages import TaskOptions
from parallelz.serialize.by_value.writers import assigned_by_function
from parallelz.serialize.fingerprints.agreement import report_in
from parallelz.serialize.fingerprints.calls import (
    DIGEST_START,
    CallKeys,
    Context,
    add_digests,
    digest_of_parts,
)
from parallelz.serialize.fingerprints.changed_modules import ChangeDigests
from parallelz.serialize.fingerprints.engine_versions import EngineVersions
from parallelz.serialize.fingerprints.functions import Fingerprint
from parallelz.serialize.fingerprints.surplus import (
    INITIALIZER,
    may_be_same,
    surplus_in,
)
from parallelz.serialize.functions.definitions import observed
from parallelz.serialize.lazy_input.passive import are_in_memory
from parallelz.serialize.map_data.shared_values import COUNT_MIN, repeated_in
from parallelz.serialize.module_state.reads import some_rows_of
from parallelz.serialize.payload import BOUND, PLAIN, Call
from parallelz.serialize.references import Reference
from parallelz.serialize.setups.engine_names import EngineNames
from parallelz.serialize.setups.slots import ENVIRONMENT_WORDS
from parallelz.store.log_files import Stored
from parallelz.store.result_cache import Cache, name_of
from parallelz.system.memory.gc_pause import collection_paused
from parallelz.system.output.safe_writes import write_news
from parallelz.warning_categories import CorrectnessWarning

GROUP_MAX = 1024
"""Items that are submitted together. Their results are stored while the next are pickled."""

EARLIER_COUNT_MAX = 3  # shelves of 0.6.0 to search; each has its own keys, which take time

CacheChoice = bool | str | os.PathLike[str] | Cache


def cache_of(value: object) -> Cache | None:
    """Return the `Cache` that the user's option ``cache`` selects, or None for no caching.

    True selects the default directory, and a path selects that directory.
    """
    if value is None or value is False:
        return None
    if value is True:
        return Cache()
    if isinstance(value, Cache):
        return value
    if isinstance(value, str | os.PathLike) and os.fspath(value):
        return Cache(value)
    raise TypeError(f"cache must be True, False, a directory or a Cache, not {value!r:.80}")


AnyView = Any
"""A `View`, whose module imports this one."""


class CachedCalls:
    """Runs one map or single call with a cache, and submits only what is not stored there.

    New results are stored as they arrive. `view` provides the cache and submits the tasks.
    `kind` is `PLAIN`, or `BOUND` for a call that gets the engine's namespace, which is refused.

    Raises
    ------
    CannotCache
        From all methods, if a result could change without its key.
    """

    def __init__(self, view: AnyView, function: UserFunction, kind: int) -> None:
        view._connection.check_open()
        if not callable(function) and not isinstance(function, Reference):
            raise TypeError(f"f must be callable, not {type(function)}")
        self._connection: Connection = view._connection
        self._cache: Cache = view._cache
        self._streams: Streams | None = view._streams
        self._function, self._submit = function, view._submitter()
        self._steps = [*filter(None, (view._connection.initializers, view._pool_steps))]
        self._targets = view.targets
        self._group_max = GROUP_MAX if view._is_balanced else 1
        self._name = name_of(function)
        self._fixed: Fixed | None = None
        self._mode: MapMode = view._mode
        self._of_map = self._of_single_call()
        self._sequences: Sequence[Any] = ()  # of a map whose items stay as they are
        self._sent: Sequence[Any] = ()  # what is submitted instead of them
        self._found_count = self._count = 0
        self._first_change = ""
        self._use = cache_use_of(self._connection)
        self._keeper = Keeper(self._use, self._name, self._write)
        with refusal_for(self._name):
            _check_options(view._options(), is_bound=kind == BOUND)

    def _of_single_call(self) -> MapFunction:
        return MapFunction(self._connection, DEFAULT_MODE, self._function, ())

    def _read_function(self) -> None:
        """Hash the function with all it depends on, and open its results in the cache.

        None of the user's code may run between this and `_fix`, which pickles the function.
        Otherwise the engines could get another state than the one that was hashed.
        """
        cache, name = self._cache, self._name
        with refusal_for(name):
            around = EngineSurroundings(self._connection, self._targets, cache.digests_folder)
            keys_with = functools.partial(self._keys_with, around, around.versions())
            self._are_versions_assumed = around.are_versions_assumed
            self._keys = keys_with({})
            self._entries = Entries(cache, name, self._keys, self._warn, around)
            self._shelf = self._entries.shelf
            self._earlier: list[tuple[CallKeys, Entries]] = []
            for surplus in itertools.islice(self._surplus_of_shelves(), EARLIER_COUNT_MAX):
                keys = keys_with(surplus)
                if keys.digest != self._keys.digest and cache.shelf(name, keys.digest):
                    self._earlier.append((keys, Entries(cache, name, keys, self._warn, around)))
            self._former: FormerEntries | None = None
            if cache.has_shelves(name, other_than=DIGEST_START):
                with contextlib.suppress(CannotCache):  # then that release has refused it
                    keys = keys_with({}, is_former=True)
                    if shelf := cache.shelf(name, keys.digest):
                        self._former = FormerEntries(shelf, keys, self._entries)
        is_known = bool(self._shelf or self._earlier or self._former)
        self._reasons = MissReasons(cache, name, self._keys, self._shelf, is_known=is_known)

    def _keys_with(
        self,
        around: EngineSurroundings,
        engine_versions: Mapping[str, str],
        surplus: Mapping[str, bytes],
        *,
        is_former: bool = False,
    ) -> CallKeys:
        """Return the object that computes the cache keys for calls of this function.

        To find the results of earlier releases, the keys must be computed as those did.
        `surplus` adds digests that release 0.6.0 included and this one omits, such as the
        version of parallelz. `is_former` selects the keys of releases before 0.2.0.
        """
        connection, of_map = self._connection, self._of_map
        versions = EngineVersions(engine_versions, surplus)
        origins = [origin for each in self._steps for origin in each.origins()]
        more = _parts_of_initializers(connection, origins, versions, of_map.mode)
        if self._streams is not None:
            more["the seed"] = digest_of([repr(self._streams.seed).encode()])
        changes = _digests_of_changes(of_map, surplus)
        make = functools.partial(
            CallKeys,
            self._function,
            functools.partial(_check_engines, connection.engine_names),
            more,
            parts_for=changes.parts_for,
            cwd=around.cwd,
            versions=versions,
            is_former=is_former,
            at_module=ReadingNotice(self._name).at_module,
        )
        with collection_paused():
            keys, _ = pickling(None, make)
        add_digests(keys.code_states, changes.states)
        if keys.reads_environment and _sets_environment(origins):
            keys.reads_environment = False  # the initializer is in the key
        return keys

    def _surplus_of_shelves(self) -> Iterator[Mapping[str, bytes]]:
        """Yield the extra digests under which release 0.6.0 may have cached this function.

        That release put more into its keys, such as the version of parallelz. There is one
        mapping for each stored version of the function that may differ from this one only in
        that way.
        """
        keys, changes = self._keys, self._of_map.changes
        if keys.versions.has_met_parallelz or (changes and changes.for_cache()):
            stored = self._cache.other_states(self._name, keys.digest)
            yield from (surplus_in(each) for each in stored if may_be_same(each, keys.parts))

    def _fix(self) -> Fixed:
        """Pickle the function once, in a form that makes engines report the files it uses.

        Later calls return the same pickle, so all tasks get the same state of the function.
        """
        if self._fixed is None:
            here = self._entries.look()
            function = self._keys.shipped(self._function)
            if self._mode.copies is not None:
                function, self._sent = passed(self._of_map, function, self._sequences)
            fixed = self._of_map.fixed(function)
            here.prefetch(("inode", name) for _, name in self._entries.stamps)
            inodes = {use: here.inode(use[1]) for use in self._entries.stamps}
            expected, _ = pickling(None, self._keys.expected, self._name, here.cwd, inodes)
            definition = observed(fixed.definition, marshal.dumps(tuple(expected), 2))
            self._fixed = fixed._replace(definition=self._connection.keep(definition))
            with contextlib.suppress(OSError):  # now, because tasks may list its parent
                self._cache.directory.mkdir(0o700, parents=True, exist_ok=True)
        return self._fixed

    def _take_sequences(self, sequences: Sequence[Iterable[object]]) -> None:
        """Find the values that several items of a map share, such as one large array.

        The cache then hashes each of them once, and not for every item. `sequences` are the
        map's inputs. They are also kept for sending, and must not change afterwards. Inputs
        that are not in memory, such as generators, are left alone.
        """
        if are_in_memory(sequences):
            self._sequences = sequences
            self._read_once(repeated_in(sequences, COUNT_MIN))

    def _read_once(self, values: Mapping[int, object]) -> None:
        for keys in (self._keys, *(each for each, _ in self._earlier)):
            keys.read_once(values)

    def _call_for(self, miss: _Miss) -> Call:
        """Return the call to submit for an item that is not in the cache. Call `_fix` first.

        If the items share data that travels with the function, the call has placeholders for
        that data.
        """
        if not self._sent:
            return miss.call
        kind, args, kwargs = miss.call
        row = (each[miss.item] for each in self._sent)
        return kind, (*row, *args[len(self._sequences) :]), kwargs

    def apply(self, call: Call) -> CachedResult:
        """Return a call's result from the cache, or submit the call and cache it later."""
        self._read_function()
        call = self._streams.seeded_next(call) if self._streams else call
        places = [self._place(call)]
        if self._found_count and self._keys.digest not in self._use.said:
            self._use.said.add(self._keys.digest)  # once, because a loop may make many calls
            write_news(
                f"Found results of {self._name} in the cache, {len(self._shelf):,} in all\n",
            )
        return CachedResult(self._connection, places, self._name, self._keeper, is_single=True)

    def map(
        self, function: MapFunction, sequences: Sequence[Iterable[object]], **options: bool
    ) -> CachedMapResult:
        """Run a map with ``cache=``: submit only the items whose results are not stored.

        Return one result for all items, cached and new, in their order, and print how many were
        found. `options` go to the constructor of that result.
        """
        self._of_map, streams = function, self._streams
        rows: Iterable[tuple[object, ...]] = zip(*sequences, strict=False)
        if not all(type(each) in (list, tuple, range) for each in sequences):
            with collection_paused():
                rows = [*rows]  # now, because a generator may change the function's variables
        calls: Iterator[Call] = ((PLAIN, args, {}) for args in rows)
        if streams is not None:
            calls = map(streams.seeded, calls, streams.indices)
        self._read_function()
        self._take_sequences(sequences)
        places = self._places(calls)
        self._sequences = self._sent = ()  # the result refers to this object
        self._of_map = self._of_single_call()
        self._read_once({})
        self._report()
        return CachedMapResult(self._connection, places, self._name, self._keeper, **options)

    def imap(
        self,
        function: MapFunction,
        sequences: Sequence[Iterable[object]],
        limit: Callable[[int], float],
        *,
        ordered: bool,
        return_exceptions: bool,
    ) -> LazyMapIterator:
        """Return the iterator of an ``imap`` with ``cache=``, which reads its input lazily.

        `limit` bounds how far the iterator reads ahead.
        """
        self._of_map = function
        self._read_function()
        if self._mode.copies is False:
            self._take_sequences(sequences)
        self._fix()

        def submit(call: Call) -> Submission:
            self._keys.look_again()
            for keys, _ in self._earlier:
                keys.look_again()
            if self._former is not None:
                self._former.keys.look_again()
            return self._place(call)[0]

        ledger, streams = self._connection.ledger, self._streams
        columns = map(itertools.chain, sequences)  # values, for the keys
        return LazyMapIterator(
            self._connection,
            Feed(ledger, submit, columns, 1, streams, return_exceptions=return_exceptions),
            limit,
            ordered=ordered,
            at_result=self._keeper.store_now,
            at_end=self._report,
        )

    def _report(self) -> None:
        """Print how many of a map's results came from the cache, and reset the counts."""
        self._reasons.report(self._found_count, self._count, self._first_change)
        self._found_count = self._count = 0

    def _place(self, call: Call) -> TaskRef:
        places = self._places(iter([call]))
        return (places, 0) if isinstance(places, Submission) else places[0]

    def _places(self, calls: Iterator[Call]) -> Submission | list[TaskRef]:
        """Look calls up in the cache, submit the missing ones, and return all their tasks.

        Each task is a pair of a submission and an index. A cached result looks like a finished
        task. If all results are cached, return just the one submission that holds them.
        """
        hits, missing, are_hits = submission_of_hits(self._name), list[_Miss](), bytearray()
        with refusal_for(self._name), collection_paused():
            while group := [*itertools.islice(calls, GROUP_MAX)]:
                (keys, found), _ = pickling(None, self._look_up, group)
                add_hits(hits, [each for each in found if not isinstance(each, str)])
                for call, (key, context), each in zip(group, keys, found, strict=True):
                    if isinstance(each, str):
                        missing.append(
                            _Miss(self._count + len(are_hits), call, key, context, each)
                        )
                    are_hits.append(not isinstance(each, str))
        if hits.count and self._are_versions_assumed:
            advice = "" if self._mode.fresh_workers else ": call rc.wait_for_engines(1) first"
            self._use.warn_once(
                f"no engine has joined yet, so the cache returns results of {self._name} for"
                f" your program's versions of packages. The engines may have others{advice}",
                CorrectnessWarning,
            )
        self._warn_of_program()
        self._use.give_warnings()
        self._found_count += hits.count
        self._count += len(are_hits)
        if not missing:
            return hits
        sources = iter(self._submit_missing(missing)), iter(places_of(hits))
        return [next(sources[is_hit]) for is_hit in are_hits]

    def _warn_of_program(self) -> None:
        """Warn once if a cached result comes from a task that ran an external program.

        The cache cannot see which files such a program reads, so the warning names the files
        that it has checked.
        """
        names, topic = self._entries.compared_for_program, (self._name, "program")
        if names is None or topic in self._use.said:
            return
        self._use.said.add(topic)
        self._use.warn_once(program_text(self._name, names), CorrectnessWarning)

    def _look_up(
        self, calls: Sequence[Call]
    ) -> tuple[list[tuple[bytes, Context]], list[Stored | str]]:
        """Return the cache key of each call, and what the cache has for each.

        That is the stored result, or a text such as "data.csv has changed" if the result is
        outdated, or "" if there is none.
        """
        keys = [*map(self._keys.key_of, calls)]
        found = self._entries.find(keys)
        if (former := self._former) is not None:
            for place, call in enumerate(calls):
                with contextlib.suppress(CannotCache):  # then that release has refused it
                    key, _ = former.keys.key_of(call)  # for all, because it counts equal calls
                    found[place] = found[place] or former.find(
                        key, keys[place][1], self._use.outputs
                    )
        keys, found = self._with_shared_data(self._entries, keys, found)
        for earlier, entries in self._earlier:
            their_keys = [*map(earlier.key_of, calls)]  # of all, because it counts equal calls
            theirs = self._with_shared_data(entries, their_keys, entries.find(their_keys))[1]
            found = _merged(found, theirs)
            if self._entries.compared_for_program is None:
                self._entries.compared_for_program = entries.compared_for_program
        return keys, found

    def _with_shared_data(
        self, entries: Entries, keys: list[tuple[bytes, Context]], found: list[Stored | str]
    ) -> tuple[list[tuple[bytes, Context]], list[Stored | str]]:
        """For a map with ``copy=False``, also look up results under its separate keys.

        The tasks of such a map share their data and might change it. So their results are
        cached under keys of their own, where other maps do not find them.

        `keys` and `found` are the ordinary keys and their lookups in `entries`. Return the
        separate keys and both lookups merged. For any other map, return `keys` and `found`
        unchanged.
        """
        if self._mode.copies is not False:
            return keys, found
        # Tasks may break their promise, so only such maps find what they have computed.
        keys = [(digest_of([key, b"copy=False"]), context) for key, context in keys]
        return keys, _merged(found, entries.find(keys))

    def _submit_missing(self, missing: Sequence[_Miss]) -> list[TaskRef]:
        places: list[TaskRef] = []
        stamps = iter(self._entries.stamps_of(each.context for each in missing))
        try:
            for start in range(0, len(missing), self._group_max):
                group = missing[start : start + self._group_max]
                with items_named(2, lambda call, _: group[call].item):  # noqa: B023 - used at once
                    submission = self._submit(self._fix(), *map(self._call_for, group))
                places += places_of(submission)
                self._keeper.watch(
                    submission, [(m.key, m.context, next(stamps)) for m in group]
                )
                self._use.note_miss(submission, self._reasons.reason_for)
                for number, each in enumerate(group, submission.first_number):
                    if each.change:
                        self._reasons.of_tasks[number] = each.change
                        self._first_change = self._first_change or each.change
        except BaseException:
            with contextlib.suppress(Exception):
                cancel_soon(self._connection, places)
            raise
        return places

    def _write(self, results: Sequence[tuple[Key, bytes, Sequence[memoryview]]]) -> None:
        entries = []
        for (key, context, stamps), data, frames in results:
            report = report_in(data, frames)
            if report is not None and self._former is not None:
                self._use.outputs.update(report.written)
            stored = cast("Stored", self._keys.portable(data, frames, context))
            entries.append((key, context, stamps, report, stored))
        self._entries.add(entries)

    def _warn(self, cause: str) -> None:
        """Warn the user that results are not being cached because of `cause`.

        An example of a cause is "data.csv changed while they ran". The tasks continue, but the
        next run must compute their results again. The warning comes only once for each version
        of the function and the data that it reads.
        """
        if (self._keys.digest, "not stored") not in self._use.said:
            self._use.said.add((self._keys.digest, "not stored"))
            self._use.warn_once(not_kept_text(self._name, cause))


def _merged(first: list[Stored | str], second: list[Stored | str]) -> list[Stored | str]:
    """Merge two cache lookups of the same calls, and prefer a stored result for each call.

    An entry that is a string means a miss, and says what has changed, if that is known.
    """
    pairs = zip(first, second, strict=True)
    return [other or each if isinstance(each, str) else each for each, other in pairs]


def _digests_of_changes(of_map: MapFunction, surplus: Mapping[str, bytes]) -> ChangeDigests:
    if of_map.changes is None:
        return ChangeDigests((), bool, None, surplus)
    sequences: Any = of_map.sequences
    rows = some_rows_of(sequences) if are_in_memory(sequences) else None
    return ChangeDigests(of_map.changes.for_cache(), of_map.changes.is_read, rows, surplus)


class _Miss(NamedTuple):
    """A call whose result is not in the cache, so that it must be submitted as a task.

    Attributes
    ----------
    item
        Its position in the map.
    key, context
        The key under which its result will be stored, and the strings and paths in its
        arguments, which may name files.
    change
        What has outdated its earlier result, such as "data.csv has changed"; "" if it had none.
    """

    item: int
    call: Call
    key: bytes
    context: Context
    change: str  # that has outdated its result; "": it had none


# -- what cannot be cached ----------------------------------------------------------------


def _check_options(options: TaskOptions | None, *, is_bound: bool) -> None:
    if is_bound:
        raise CannotCache(
            "a bound call gets the namespace of an engine, whose values only that engine has."
            " Pass them as arguments"
        )
    if options is not None and options.keep:
        raise CannotCache(
            "`keep` leaves results on the hosts of the engines, and the cache needs them here"
        )
    if options is not None and (options.after or options.follow):
        raise CannotCache(
            "with `after` or `follow`, it may depend on what other tasks leave behind. Pass"
            " their results as arguments, or wait for them first"
        )


def _check_engines(names: EngineNames, found: Fingerprint) -> None:
    """Raise CannotCache if code reads a variable that may have been set on the engines.

    This program does not know the value of such a variable, so the cache key cannot cover it.
    `found` lists the variables that the cached function reads, and `names` has those that were
    set on the engines, as by `push`.
    """
    _check_names(names, found)
    for module, name in found.module_variables if names.mentioned else ():
        if _may_have_changed(names, module, name):
            raise CannotCache(
                f"it reads {module.__name__}.{name}, which code that you ran on the engines may"
                " have changed, so only they know its value. Pass it as an argument"
            )


def _check_names(names: EngineNames, found: Fingerprint, allowed: Collection[str] = ()) -> None:
    for name, reader in found.program_names.items():
        if name in allowed:
            continue
        if names.is_set(name):
            raise CannotCache(
                f"{reader} reads {name!r}, which you have set on the engines, so only they know"
                " its value. Pass it as an argument, or define it only in this program, after"
                " rc[:].clear()"
            )
        if name in found.missing:
            raise CannotCache(
                f"{reader} reads {name!r}, which this program does not define, so only the"
                " engines can have its value. Define it here, or pass it as an argument"
            )


def _may_have_changed(names: EngineNames, module: ModuleType, name: str) -> bool:
    """Return whether code that was run on the engines may have set the variable `module.name`.

    The cache cannot know its value then. `names` records the names that initializers and calls
    on particular engines have mentioned and assigned.
    """
    if name in names.written and module.__name__.rpartition(".")[2] in names.mentioned:
        return True
    called = (vars(module).get(word) for word in names.mentioned & vars(module).keys())
    return any(
        name in assigned
        for function in called
        if type(function) is FunctionType
        for assigned in assigned_by_function(function)
    )


def _sets_environment(origins: Origins) -> bool:
    """Return whether the code of any initializer seems to use environment variables.

    `origins` has the initializers with their arguments. If one may set variables, the engines'
    environment can differ from the program's, so the cache relies on the initializer's digest
    instead.
    """
    found = (pickling(None, Fingerprint, (function, call))[0] for function, call, _ in origins)
    return any(each.words & ENVIRONMENT_WORDS for each in found)


def _parts_of_initializers(
    connection: Connection, origins: Origins, versions: EngineVersions, mode: MapMode
) -> dict[str, bytes]:
    """Return a digest of each initializer and its arguments, by label, for the cache key.

    An initializer may change the settings of libraries, and thus the results. So results that
    were cached with another initializer must not be reused.
    """
    parts = {}
    names = connection.engine_names
    for number, (function, call, sent) in enumerate(origins, 1):
        found, _ = pickling(None, Fingerprint, (function, call))
        own = [each for code in found.functions for each in assigned_by_function(code)]
        _check_names(names, found, allowed={*itertools.chain(*own)})
        digest = digest_of_parts(versions.parts_of(found))
        definition = connection.definitions.plain(function, mode)
        if sent != state_of_step(definition, dump_waiting(call)):
            digest += sent  # engines have run it in a state that this program no longer has
        parts[f"{INITIALIZER}{number} ({name_of(function)})"] = digest
    return parts
