"""Decides which changes to the user's modules travel with one call of `parallelz.map`.

All do, except those that cannot be pickled, and those that the engines make themselves: a
shipped ``_ready = True`` would make them skip their own set-up.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property, partial
from itertools import chain
from types import FunctionType, MethodType, ModuleType

from parallelz.client.wire.outgoing.module_data_notice import module_data_notice
from parallelz.ids import Digest, digest_of
from parallelz.pitfalls.linter import Linter, some_rows_of
from parallelz.serialize import payload
from parallelz.serialize.by_value.pickler import VALUE_BYTES_MAX
from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.functions.cache import name_of
from parallelz.serialize.functions.definitions import Definition, frames_apart, with_patch
from parallelz.serialize.functions.initializers import Nested
from parallelz.serialize.inspection import goes_by_value
from parallelz.serialize.map_data.records import fields_of
from parallelz.serialize.map_data.shared_values import objects_in
from parallelz.serialize.module_state.assignments import Code, is_blank
from parallelz.serialize.module_state.patch import (
    Packer,
    Patch,
    Rank,
    State,
    digest_of_variable,
)
from parallelz.serialize.module_state.reached import Reached, values_in
from parallelz.serialize.modules import user_modules
from parallelz.serialize.modules.script import script_texts
from parallelz.system.imports import snapshots
from parallelz.system.imports.places import ALL, ATOMS
from parallelz.system.imports.snapshots import Change, Gone
from parallelz.system.output.warn_user import warn_user
from parallelz.system.signals.signal_errors import pass_on_signal_error
from parallelz.warning_categories import CorrectnessWarning

_READERS = frozenset(
    ["builtins", "configparser", "copy", "dataclasses", "json", "tomllib", "types", "yaml"]
)
"""Libraries that code may use to build settings, without setting up its process."""

Ranked = list[tuple[Change, Rank]]


class ModuleChanges:
    """The changes to the user's modules, as they concern one map."""

    def __init__(
        self,
        function: Callable[..., object],
        sequences: Sequence[Iterable[object]],
        linter: Linter,
    ) -> None:
        self._function, self._sequences, self._linter = function, sequences, linter
        self._on_engines = linter.modules.on_engines()
        self._sources = user_modules.current().sources
        self._snapshots = {
            k: each for k, each in snapshots.current().items() if k in self._sources
        }
        self._is_lazy = any(type(each) not in (list, tuple, range) for each in sequences)
        self._patch = Patch({}, {}, {}, {}, [], [], [])
        self._sent: set[Change] = set()
        self._parts: list[Definition] = []
        self._withheld: dict[str, tuple[Change, str]] = {}  # by label, with the reason
        self._untold: list[tuple[Change, str]] = []  # those that no item has led to yet
        self._kinds: set[int] = set()  # see `_of_new_kinds`
        self._dumps: dict[tuple[object, ...], tuple[Digest, Nested]] = {}

    def added_to(self, definition: Definition) -> Definition:
        """Return a definition that brings the changes; warn of those that it lacks."""
        if not self._patch.states:
            self._fill()
        return with_patch(definition, self._patch, self._parts)

    def for_cache(self) -> list[Change]:
        """Return the changes that may travel, apart from what imports have registered."""
        return [
            each
            for each in self._changes
            if type(each.old) is FunctionType or not each.is_by_import
            if not self._setters_of(each)
        ]

    def is_read(self, change: Change) -> bool:
        """Return whether the map's code names what has changed."""
        return _is_read(change, self._tasks)

    @cached_property
    def _altered(self) -> set[int]:
        with module_data_notice.timed(self._snapshots.values()):
            return snapshots.altered_ids(self._snapshots.values())

    @cached_property
    def _changes(self) -> list[Change]:
        return snapshots.changes_in(self._snapshots.values(), self._altered)

    @cached_property
    def _packer(self) -> Packer:
        return Packer(self._altered, self._snapshots, self._tasks)

    @cached_property
    def _reached(self) -> Reached:
        rows = [] if self._is_lazy else some_rows_of(self._sequences)  # type: ignore[arg-type]
        try:
            others = self._of_new_kinds(objects_in(self._sequences))
            return Reached([self._function, *chain(*rows), *others])
        except Exception as error:  # noqa: BLE001 - the user's objects may raise anything
            pass_on_signal_error(error)
            return Reached([])

    @cached_property
    def _tasks(self) -> Code:
        return Code(self._reached.functions)

    @cached_property
    def _others(self) -> dict[str, list[FunctionType]]:
        """The functions that the map does not seem to call, by the names in them."""
        found = defaultdict(list)
        for node in chain.from_iterable(each.functions for each in self._snapshots.values()):
            if node.value not in self._reached.functions:
                for name in node.value.__code__.co_names:
                    found[name].append(node.value)
        return found

    def _fill(self) -> None:
        patch = self._patch
        patch.states[""] = self._state(self._changes)
        states: dict[int, State] = {}  # nested imports share theirs
        for name, snapshot in self._snapshots.items():
            if snapshot.before is not None:
                if id(snapshot.before) not in states:
                    states[id(snapshot.before)] = self._state(snapshot.before)
                patch.states[name] = states[id(snapshot.before)]
        facts = [facts_of(each.__code__) for each in self._tasks.functions]
        written = (each.bound | each.changed | each.changed_attributes for each in facts)
        patch.words.extend(sorted(filter(str.isidentifier, self._tasks.by_word)))
        patch.written.extend(sorted({*chain(*written)}))
        unsent = [each for each in self._changes if each not in self._sent]
        patches = (k for k in unsent if type(k.old) is FunctionType and not k.is_by_import)
        patch.lost_functions.extend(k.label for k in patches if k.label in self._withheld)
        for module, name, digest in self._expected({each.node for each in unsent}):
            patch.expected.setdefault(module, {})[name] = digest
        self._untold = [*self._withheld.values()]
        for text in self._warnings_for(self._tasks):
            warn_user(text, CorrectnessWarning)
        if self._untold:
            self._linter.watch_calls(self._check_calls)

    def _check_calls(self, calls: Sequence[payload.Call]) -> Iterator[str]:
        """Yield warnings of the withheld changes that the items of a lazy map lead to."""
        if new := self._of_new_kinds([each for _, args, _ in calls for each in args]):
            yield from self._warnings_for(Code(Reached([self._function, *new]).functions))

    def _of_new_kinds(self, arguments: list[object]) -> list[object]:
        """Return one argument or field of each kind not seen before, and record these kinds."""
        objects = [each for each in arguments if type(each) not in ATOMS]
        fields = chain.from_iterable(map(fields_of, objects))
        by_kind = {id(_kind_of(each)): each for each in chain(objects, fields)}
        new = [each for kind, each in by_kind.items() if kind not in self._kinds]
        self._kinds.update(by_kind)
        return new

    def _warnings_for(self, code: Code) -> Iterator[str]:
        for change, reason in [each for each in self._untold if _is_read(each[0], code)]:
            self._untold.remove((change, reason))
            yield (
                f"your program has changed {change.label}, but the workers keep their own"
                f" value, because {reason}. If they need yours, set it inside the function that"
                " you map"
            )

    def _state(self, changes: list[Change]) -> State:
        """Add the edits for one state of the program to the patch."""
        by_module: dict[str, Ranked] = defaultdict(list)
        for change, rank in self._sendable(changes):
            self._sent.add(change)
            by_module[change.module].append((change, rank))
        state = {}
        for module, ranked in by_module.items():
            state[module], pickled = self._dump(ranked)
            if state[module] not in self._patch.edits:
                sent: object = pickled
                if payload.Payload(*pickled).nbytes > VALUE_BYTES_MAX:
                    sent, parts = frames_apart(payload.Payload(*pickled))
                    self._parts += parts
                labels = ", ".join(dict.fromkeys(each.label for each, _ in ranked))
                self._patch.edits[state[module]] = (sent, labels)
        return state

    def _sendable(self, changes: list[Change]) -> Iterator[tuple[Change, Rank]]:
        by_label: dict[str, Ranked] = defaultdict(list)
        for change in self._not_made_by_engines(changes):
            rank = Rank.CONTESTED if self._on_engines.may_set(change) else Rank.OF_PROGRAM
            rank = Rank.OF_IMPORT if change.is_by_import else rank
            by_label[change.label].append((change, rank))
        failed: dict[snapshots.Node, str] = {}
        sent: Ranked = []
        for label, ranked in by_label.items():
            if self._error_of(ranked):
                errors = {each[0]: self._error_of([each]) for each in ranked}
                ranked[:] = [each for each in ranked if not errors[each[0]]]
                for change in filter(errors.get, errors):
                    failed[change.node] = label
                    self._note_withheld(change, f"it cannot be sent ({errors[change]})")
            sent += ranked
            own = (each for each, _ in ranked if not each.is_by_import)
            if changes is self._changes and any(map(self._may_matter, own)):
                self._patch.versions[label] = self._dump(ranked)[0]
        for change, rank in sent:
            if change.node in failed and type(change.value) is bool:  # such as `is_open`
                self._note_withheld(
                    change, f"it may belong to {failed[change.node]}, which cannot be sent"
                )
            else:
                yield change, rank

    def _not_made_by_engines(self, changes: list[Change]) -> Iterator[Change]:
        current = (
            each for each in changes if each.node.snapshot is self._snapshots.get(each.module)
        )
        alive = (k for k in current if k.value is not Gone and k.node.value is not Gone)
        setters = {each: self._setters_of(each) for each in alive}
        guards = Code({f for k in setters if type(k.value) is bool for f in setters[k]})
        for change, found in setters.items():
            # A set-up that runs again would append again, perhaps through a helper.
            is_list = type(change.node.value) is list and not change.is_by_import
            if functions := found or (guards.users_of(change) if is_list else []):
                if self._may_be_chosen(change, functions):
                    reason = f"{functions[0].__qualname__} may set it there, too"
                    self._note_withheld(change, reason)
            elif change.is_by_import or not self._on_engines.sets(change):
                yield change

    def _setters_of(self, change: Change) -> list[FunctionType]:
        """Return the functions with which tasks may make this change for themselves."""
        if change.is_by_import:
            return []
        if self._tasks.users_of(change):
            found = self._tasks.writers_of(change)
        else:  # tasks may still get there, as through a computed name
            name = change.names[-1]
            found = [
                each
                for each in Code(self._others[name]).writers_of(change)
                if is_blank(change.old) and _reads(each, name)
            ]
        found = [each for each in found if each.__name__ != "__init_subclass__"]
        kind = type(change.value)
        is_settings = issubclass(kind, dict) or kind.__module__ in (*self._snapshots, "types")
        is_lazy_settings = found and is_settings and change.old is None
        return [] if is_lazy_settings and _only_build_values(found) else found

    def _may_be_chosen(self, change: Change, setters: list[FunctionType]) -> bool:
        """Return whether a change may be more than the trace of a call in the program."""
        if not (change.place == ALL or change.old is change.value or is_blank(change.old)):
            return True
        names = {change.names[-1]}
        for each in setters:
            code = each.__code__
            has_arguments = {*code.co_varnames[: code.co_argcount]} - {"self", "cls"}
            if has_arguments or type(change.value) not in ATOMS:
                is_constructor = each.__name__.endswith("__") and "." in each.__qualname__
                names.add(each.__qualname__.split(".")[-2 if is_constructor else -1])
        names.discard(name_of(self._function))
        home = change.module.rpartition(".")[2]
        return not names.isdisjoint(self._script_words) or any(
            each.__module__ == change.module
            or not each.__globals__.keys().isdisjoint([home, name])
            for name in names
            for each in self._others[name]
            if each.__name__ != "__init__"
        )

    @cached_property
    def _script_words(self) -> set[str]:
        return {*chain(*map(user_modules.words_in, script_texts()))}

    def _may_matter(self, change: Change) -> bool:
        """Return whether the map reads a change, or items that are not known yet may."""
        return self.is_read(change) or (self._is_lazy and bool(self._others[change.names[-1]]))

    def _note_withheld(self, change: Change, reason: str) -> None:
        is_missing = not (change.is_by_import or goes_by_value(change.module))
        if is_missing and change.label not in self._withheld and self._may_matter(change):
            self._withheld[change.label] = change, reason

    def _dump(self, ranked: Ranked) -> tuple[Digest, Nested]:
        key = tuple((each.key, id(each.value), rank) for each, rank in ranked)
        if key not in self._dumps:
            data, buffers = pickled = self._packer.dump(ranked)
            self._dumps[key] = digest_of([data, *buffers]), pickled
        return self._dumps[key]

    def _error_of(self, ranked: Ranked) -> str:
        try:
            self._dump(ranked)
        except Exception as error:  # noqa: BLE001 - the user's __reduce__ may raise anything
            pass_on_signal_error(error)
            return str(error) or type(error).__name__
        return ""

    def _expected(self, differing: set[snapshots.Node]) -> Iterator[tuple[str, str, bytes]]:
        """Yield digests of what the map reads from modules that an import may not reproduce."""
        unsure = {
            name
            for name in self._sources.keys() & sys.modules
            if not goes_by_value(name)
            if (snapshot := self._snapshots.get(name)) is None
            or snapshot.before is None
            or not all(each.is_by_import for each in snapshot.before)
        }
        assigned = {each.label for each in self._changes} | {*self._withheld}
        read = {each[:2]: each.value for each in values_in(self._reached)}
        for (module, name), value in sorted(read.items()):
            last = name.rpartition(".")[2]
            is_set = f"{module}.{name}" in assigned or last in self._patch.written
            is_data = not (issubclass(type(value), type | ModuleType) or last.endswith("__"))
            if is_set or not is_data or module not in unsure:
                continue
            is_compared = differing.isdisjoint(snapshots.nodes_in(value))
            if is_compared and (digest := digest_of_variable(module, name)):
                yield module, name, digest


def _is_read(change: Change, code: Code) -> bool:
    name = change.names[-1]
    is_implicit = name.endswith("__") or not issubclass(type(change.node.value), type)
    return bool(code.users_of(change)) or (is_implicit and change.names[0] in code.by_word)


def _kind_of(value: object) -> object:
    """Return the code or the class that an item brings to its task."""
    if type(value) is partial:
        return _kind_of(value.func)
    if type(value) is MethodType:
        return _kind_of(value.__func__)
    if type(value) is FunctionType:
        return value.__code__
    return value if issubclass(type(value), type) else type(value)


def _reads(function: FunctionType, name: str) -> bool:
    facts = facts_of(function.__code__)
    return name in facts.read or name in facts.read_attributes


def _only_build_values(functions: list[FunctionType]) -> bool:
    """Return whether functions use no library in which they could set something up."""
    classes = [k.__globals__.get(k.__qualname__.partition(".")[0]) for k in functions]
    used: set[str] = set()
    for function in Reached([*functions, *classes]).functions:
        facts = facts_of(function.__code__)
        used.update(facts.imports)
        for value in map(function.__globals__.get, facts.global_names):
            home = getattr(value if callable(value) else type(value), "__module__", "")
            used.add(value.__name__ if type(value) is ModuleType else str(home))
    return all(user_modules.is_own(k) or k.partition(".")[0] in _READERS for k in used)
