"""Tells which functions may have made a change to a module.

This reads code, because no comparison shows an assignment of the value that a variable has
already, or one that a task has yet to make.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable
from functools import cached_property
from types import CellType, FunctionType, ModuleType

from parallelz.serialize.bytecode import GLOBAL, facts_of
from parallelz.serialize.module_state.reads import attributes_of, values_of
from parallelz.system.imports import places
from parallelz.system.imports.places import ATTRIBUTE, FIELD, ITEM, Absent
from parallelz.system.imports.snapshots import Change

_CONSTRUCTORS = ("__init__", "__post_init__")
_BY_COMPUTED_NAME = frozenset(["setattr", "__setattr__", "globals", "vars", "__dict__"])
_ADDING = frozenset(["add", "append", "setdefault", "update"])


class Code:
    """Some of the user's functions, and the attributes and keys that other code assigns."""

    def __init__(
        self, functions: Iterable[FunctionType], assigned: Container[tuple[str, str]] = ()
    ) -> None:
        self._assigned = assigned
        self.functions = [*functions]

    @cached_property
    def by_word(self) -> dict[str, list[FunctionType]]:
        """The functions by the names and strings in them."""
        found = defaultdict(list)
        for function in self.functions:
            facts = facts_of(function.__code__)
            for word in facts.words | facts.texts:
                found[word].append(function)
        return dict(found)

    @cached_property
    def _by_value(self) -> dict[int, list[FunctionType]]:
        found = defaultdict(list)
        for function in self.functions:
            for value in (*_variables_of(function).values(), *(function.__closure__ or ())):
                found[id(value)].append(function)
        return dict(found)

    def users_of(self, change: Change) -> list[FunctionType]:
        """Return the functions that name a changed place, or the object that has it."""
        holder = change.node.value
        named = self.by_word.get(change.names[-1], [])
        if issubclass(type(holder), ModuleType | type):
            return named
        return [*dict.fromkeys([*named, *self._by_value.get(id(holder), ())])]

    def writers_of(self, change: Change) -> list[FunctionType]:
        """Return the functions that assign a place, or fill the container that has it."""
        holder, users = change.node.value, self.users_of(change)
        found = [each for each in users if _writes(each, change)]
        found = [each for each in found if not self._is_unused_setter(each, change)]
        tables = (vars(base) for base in type(holder).__mro__)
        lazy = (table.get(change.names[-1]) for table in tables if change.old is Absent)
        found += (
            k.func for k in lazy if type(k) is cached_property and k.func in self.functions
        )
        if change.place[0] == ITEM and change.value is True:  # as by ``mark(done, name)``
            called = (k for each in users for k in _variables_of(each).values())
            helpers = (k for k in called if type(k) is FunctionType and k in self.functions)
            found += (k for k in helpers if _may_set_flag(k, change.place[1]))
        return found

    def _is_unused_setter(self, function: FunctionType, change: Change) -> bool:
        """Return whether only an assignment calls a method, and the code has none that would.

        Code that merely reads an object reaches its setters, too.
        """
        name, holder = function.__name__, change.node.value
        members = (vars(base).get(name) for base in type(holder).__mro__)
        if any(type(each) is property and each.fset is function for each in members):
            key = name
        elif name in ("__setattr__", "__setitem__") and issubclass(type(holder), dict):
            key = change.place[1]
        else:
            return False
        is_item = name == "__setitem__"
        keys = {key, ""} if is_item else {key}
        words = {name, "setdefault", "update"} if is_item else {"setattr", "__setattr__"}
        others = (facts_of(each.__code__) for each in self.functions if each is not function)
        return not any(
            facts.words & words or keys & {assigned for _, assigned in facts.assignments}
            for facts in others
        )

    def set_up_flag_of(self, obj: object) -> str:
        """Return a true attribute of an object that one of its methods both tests and sets."""
        for name, value in attributes_of(obj).items():
            for each in self.by_word.get(name, ()) if value is True else ():
                facts = facts_of(each.__code__)
                is_guard = ("self", name) in facts.assignments and name in facts.read_attributes
                if is_guard and each.__name__ not in _CONSTRUCTORS and _is_method(each, obj):
                    return name
        return ""

    def sets(self, change: Change) -> bool:
        """Return whether the code assigns a place, or fills the container that has it."""
        owners = [*change.module.split("."), *change.names]
        is_assigned = any((owner, change.place[1]) in self._assigned for owner in owners)
        return is_assigned or bool(self.writers_of(change))

    def may_set(self, change: Change) -> bool:
        """Return whether a function may set a place whose name or key it computes."""
        if self._may_call_setter(change):
            return True
        if change.place[0] not in (ATTRIBUTE, FIELD):
            return any(_mutates(each, change) for each in self.users_of(change))
        holder = change.node.value
        return any(
            each.__globals__ is places.attributes_of(holder)
            or each in self._by_value.get(id(holder), ())
            or _is_method(each, holder)
            or [change.module, *change.names][-2] in facts_of(each.__code__).words
            for word in _BY_COMPUTED_NAME
            for each in self.by_word.get(word, ())
        )

    def _may_call_setter(self, change: Change) -> bool:
        """Return whether ``a.k = 1`` in the code may end in ``a._k`` or ``a._values["k"]``."""
        kind, key = change.place
        if type(key) is not str:
            return False
        targets = {(owner, key.lstrip("_")) for owner in change.names[:-1]}
        users = self.by_word.get(key, ()) if kind == ITEM else ()
        return any(each in self._assigned for each in targets) or any(
            targets & facts_of(each.__code__).assignments for each in users
        )


def is_blank(value: object) -> bool:
    """Return whether a value may mean that something has not been set up yet."""
    is_simple = type(value) in (*places.ATOMS, tuple, list, dict, set)
    return value is Absent or type(value) in (bool, object) or (is_simple and not value)


def _writes(function: FunctionType, change: Change) -> bool:
    (kind, key), holder = change.place, change.node.value
    facts = facts_of(function.__code__)
    if type(holder) is CellType:
        cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
        return any(cell is holder and name in facts.nonlocals for name, cell in cells)
    if change.value is change.old and _changes_in_place(function, change.value, change):
        return True
    owners = [owner for owner, name in facts.assignments if name and places.is_same(name, key)]
    if any(_may_be_holder(owner, function, change) for owner in owners):
        return True
    is_flag = change.value is True and key in facts.texts
    if kind in (ATTRIBUTE, FIELD):
        return is_flag and not facts.words.isdisjoint(_BY_COMPUTED_NAME)
    is_entry = kind != ITEM or change.old is Absent or type(change.old) is bool
    return (is_entry or change.old is None) and _mutates(function, change)


def _may_set_flag(function: FunctionType, key: object) -> bool:
    """Return whether a function may assign True to an item of one of its arguments."""
    code = function.__code__
    keys = {name for _, name in facts_of(code).assignments}
    has_true = any(each is True for each in code.co_consts)
    return has_true and code.co_argcount > 0 and not keys.isdisjoint([key, ""])


def _may_be_holder(owner: str, function: FunctionType, change: Change) -> bool:
    """Return whether `owner` in ``owner.name = ...`` may be the object that has changed."""
    holder, variables = change.node.value, _variables_of(function)
    if owner == GLOBAL:
        return function.__globals__ is places.attributes_of(holder)
    if owner == "self":
        is_singleton = "__new__" in vars(type(holder))
        is_new = function.__name__ in _CONSTRUCTORS and not is_singleton
        return not (is_new or issubclass(type(holder), type)) and _is_method(function, holder)
    if owner in variables:
        return variables[owner] is holder
    if type(holder) is ModuleType:
        facts = facts_of(function.__code__)
        is_imported = change.module in (*facts.imports, *facts.members)
        return is_imported or owner in ("", change.module.rpartition(".")[2])
    is_unset = change.old is None or type(change.value) is bool
    return is_unset or owner in change.names or _is_method(function, holder)


def _mutates(function: FunctionType, change: Change) -> bool:
    """Return whether a function may change a container, other than by a constant key."""
    facts, holder = facts_of(function.__code__), change.node.value
    adds = ("", "") in facts.assignments or not facts.words.isdisjoint(_ADDING)
    if issubclass(type(holder), dict) and not adds:
        return False
    # A default argument, or a set under a local name.
    is_local = type(holder) is set or id(holder) in map(id, function.__defaults__ or ())
    return (adds and is_local) or _changes_in_place(function, holder, change)


def _changes_in_place(function: FunctionType, target: object, change: Change) -> bool:
    facts = facts_of(function.__code__)
    names = {name for name, value in _variables_of(function).items() if value is target}
    changed = facts.changed | facts.changed_cells | facts.changed_attributes
    return not changed.isdisjoint([*names, change.names[-1]])


def _is_method(function: FunctionType, holder: object) -> bool:
    kind = holder if issubclass(type(holder), type) else type(holder)
    bases = type.mro(kind)  # type: ignore[arg-type]
    return any(function.__qualname__.startswith(f"{base.__qualname__}.") for base in bases)


def _variables_of(function: FunctionType) -> dict[str, object]:
    """Return the globals that a function names, its closure and its default arguments."""
    names, read = function.__globals__, facts_of(function.__code__).global_names
    return {name: names[name] for name in read if name in names} | values_of(function)
