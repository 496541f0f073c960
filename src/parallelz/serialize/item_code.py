"""Finds what a map's items hold, and what tasks also reach through the items' own code.

A task may run an item's code without naming it, as in ``particle.charge()``, which tests
``self.kind is ELECTRON``. Such a global must count as data of the map's function, or the item's
copy of it is another object. The same holds for a class's constant, such as ``Kind.ELECTRON``.
"""

from __future__ import annotations

import gc
from collections.abc import Iterable, Iterator, Set
from functools import cached_property, partial
from itertools import chain, compress, islice
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from parallelz.serialize.by_value.captured import data_carried_by, members_of
from parallelz.serialize.by_value.contents import (
    CODE,
    Contents,
    is_code_by_value,
    is_plain_instance,
)
from parallelz.serialize.by_value.inherited import comparing
from parallelz.serialize.by_value.named_functions import FUNCTIONS, give_names
from parallelz.serialize.by_value.walk import ATOMS, attributes_of_class, walk
from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.conditions import dependent
from parallelz.serialize.functions.loans import RATIO_MIN
from parallelz.serialize.functions.whole_script import (
    ClassConstant,
    bringing,
    constant_at,
    naming,
)
from parallelz.serialize.map_data.shared_values import objects_in
from parallelz.serialize.map_data.sharing import has_stand_ins, is_stand_in
from parallelz.serialize.modules.script import script_globals
from parallelz.serialize.mutable_members import Members, by_id, is_mutable, of_classes, overlap

_WIDTH_MAX = 256  # of the objects at one depth that are searched for code, and of their parts
_DEPTH_MAX = 8
_CONTAINERS = (list, tuple, set, frozenset, dict)
_VIEWS = map(type, ({0: 0}.keys(), {0: 0}.values(), {0: 0}.items()))
_COLLECTIONS = frozenset([set, frozenset, dict, *_VIEWS])
_DEFAULTS = ("__defaults__", "__kwdefaults__")
_CONSTRUCTORS = ("__new__", "__init__", "__post_init__")  # they have run in the program


def with_item_code(
    function: Any,  # noqa: ANN401 - any callable
    columns: Iterable[Any],
    *,
    may_fork: bool = True,
    has_state: bool = False,
) -> Any:  # noqa: ANN401 - any callable
    """Wrap a map's function so that it refers to what its items and their code both reach.

    Return the function itself if there is nothing of that kind. No iterator is read.
    `may_fork` says whether the workers may have inherited the items' classes, and `has_state`
    whether the user may have changed classes there, as in an initializer.
    """
    if not callable(function) or isinstance(function, dependent):  # engines need these bare
        return function
    items = objects_among(columns)
    if not items and type(function) is FunctionType:
        return function
    code = ItemCode(function, items)
    names, constants, partials = code.held()
    if constants and has_state:
        return function  # the task's copies would hide what the user has set on the workers
    if not (may_fork or constants or len(code.members) >= RATIO_MIN):
        # Each item then travels in one pickle with its class and these globals. That takes a
        # quarter of the time of a joint call, unless there are enough objects for `loans`.
        names = []
    held = by_id(of_classes(code.found, FUNCTIONS.__contains__))
    shared = _code_among((function, *code.globals.values()), held)
    if shared:
        give_names(shared)
        names += (name for name, each in code.globals.items() if _code_among(each, held))
    if not (names or constants or partials or shared):
        return function
    reader = naming(sorted({*names}), script_globals()) if names else None
    return bringing(function, (reader, partials or None), constants)


def objects_among(columns: Iterable[Any]) -> list[object]:
    """Return a map's items that are in memory; [] if they are only numbers and the like."""
    items = objects_in([*each] if type(each) in _COLLECTIONS else each for each in columns)
    return [] if ATOMS.issuperset(map(type, items)) else items


class Held(NamedTuple):
    """What items hold, and tasks also reach in another way."""

    names: list[str]  # of globals
    constants: list[ClassConstant]
    partials: list[object]


class ItemCode:
    """The script's code in a map's items, and the data that tasks can reach through it.

    Attributes
    ----------
    found
        The classes, functions and partials. Beyond the items' own, they are those of a sample.
    globals
        The script's variables that this code reads, by name.
    """

    def __init__(self, function: object, items: list[object]) -> None:
        self._function, self._items = function, items
        self.found = _code_in(items)
        self._reached = [*walk((*chain.from_iterable(map(_methods_of, self.found)),))]
        script = script_globals()
        self.globals = {
            name: script[name]
            for each in self._reached
            if type(each) is FunctionType and each.__globals__ is script
            for name in facts_of(each.__code__).global_names
            if name in script
        }

    @cached_property
    def _members(self) -> dict[str, Members]:
        with comparing(None):
            found = {name: _members_in(value) for name, value in self.globals.items()}
        return {name: members for name, members in found.items() if members}

    @cached_property
    def _all_reached(self) -> list[object]:
        return [*self._reached, *walk(self._function, lambda data: [type(data)])]

    @cached_property
    def _attributes(self) -> list[tuple[type, str, Any]]:
        """Those of the script's classes that tasks can reach."""
        classes: list[Any] = [*self.found, *self._all_reached]
        bases = {
            k: None for each in classes if issubclass(type(each), type) for k in each.__mro__
        }
        own = (each for each in bases if is_code_by_value(each))
        return [(kind, *each) for kind in own for each in attributes_of_class(kind).items()]

    @cached_property
    def _words(self) -> set[str]:
        functions = (each for each in self._all_reached if type(each) is FunctionType)
        return {word for each in functions for word in facts_of(each.__code__).words}

    @cached_property
    def _constants(self) -> Members:
        """The mutable attributes of classes that the function or the items' code names."""
        found = (each for each in self._attributes if _may_be_constant(*each))
        return by_id([value for _, name, value in found if name in self._words])

    @cached_property
    def members(self) -> Members:
        """The mutable objects that an item must not hold unless the function brings them."""
        members = self._constants.copy()
        for each in self._members.values():
            members |= each
        return members

    def partials(self) -> Members:
        """Return the partials among the globals. `walk` passes through them as through code."""
        reached = walk((self._function, *self.globals.values()))
        return by_id([k for k in reached if type(k) is partial and k is not self._function])

    def held(self) -> Held:
        """Return what the items hold of this data, and the callable itself of constants."""
        found = by_id(of_classes(self.found, lambda kind: kind is partial))
        partials = [v for k, v in self.partials().items() if k in found] if found else []
        if not self.members:
            return Held([], [], partials)
        is_copied = self._constants and type(self._function) is not FunctionType
        copied = self._items + data_carried_by(self._function) if is_copied else self._items
        if has_stand_ins([copied]):
            return Held([], [], partials)
        with comparing(None):
            held = members_among(copied, self.members.keys())
        return Held(*self._connected(held), partials) if held else Held([], [], partials)

    def _connected(self, copied: Members) -> tuple[list[str], list[ClassConstant]]:
        """Return the globals and constants that overlap what a task gets a copy of.

        Their other objects are copied, too. If ``ICE`` alone were replaced by the item's copy,
        a task would not find it in ``PHASES = (ICE, STEAM)``.
        """
        places = [(kind, name, "") for kind, name, k in self._attributes if _is_data(name, k)]
        places = [each for each in places if each[1] in self._words]
        places += ((kind, name, k) for kind, name, _ in self._attributes for k in _DEFAULTS)
        with comparing(None):
            waiting: dict[Any, Members] = {k: _members_in(constant_at(*k)) for k in places}
        waiting |= self._members
        found: list[Any] = []
        while more := [key for key, members in waiting.items() if overlap(members, copied)]:
            found += more
            for key in more:
                copied |= waiting.pop(key)
        names = [each for each in found if type(each) is str]
        return names, [(*k, constant_at(*k)) for k in places if k in found]


def members_among(items: list[object], ids: Set[int]) -> Members:
    """Return those mutable objects with these `ids` that are in `items`, at any depth."""
    flat = _flat_objects(items)
    if flat is not None:
        return by_id([*compress(flat, map(ids.__contains__, map(id, flat)))])
    held = _members_in(items)
    return {key: held[key] for key in held.keys() & ids}


def _flat_objects(items: list[object]) -> list[object] | None:
    """Return ordinary objects of one class with their dicts, if these hold only constants.

    Return None for other items. `Contents` would give each object a dict.
    """
    kinds = {*map(type, items)}
    if len(kinds) != 1 or isinstance(items[0], tuple) or not is_plain_instance(items[0]):
        return None
    parts = gc.get_referents(*items)
    others = {*map(type, parts)} - ATOMS - {*map(type, kinds)}
    dicts = [*by_id([*filter(dict.__instancecheck__, parts)]).values()] if others else []
    is_flat = others <= {dict} and ATOMS.issuperset(map(type, gc.get_referents(*dicts)))
    return items + dicts if is_flat else None


def _members_in(value: object) -> Members:
    """Return what `members_of` finds in a value itself, but several times as fast."""
    if type(value) in ATOMS or issubclass(type(value), type | ModuleType):
        return {}
    contents = Contents(value)
    if contents.opaque or contents.code:
        rest = members_of((contents.opaque, *contents.code), is_carried=True)
        return contents.members | rest
    return contents.members


def _may_be_constant(kind: type, name: str, value: object) -> bool:
    is_default = name in vars(kind).get("__dataclass_fields__", ())  # each object has its own
    of_value: type = type(value)
    return is_mutable(of_value) and _is_data(name, value) and not is_default


def _is_data(name: str, value: object) -> bool:
    is_descriptor = hasattr(type(value), "__get__") and type(value) is not partial
    return not (is_descriptor or name.startswith("__"))


def _methods_of(code: Any) -> Iterator[object]:  # noqa: ANN401 - a function or class
    if not isinstance(code, type):
        yield code
        return
    for kind in filter(is_code_by_value, code.__mro__):
        yield from (v for k, v in attributes_of_class(kind).items() if k not in _CONSTRUCTORS)


def _code_among(root: object, wanted: Members) -> list[object]:
    """Return those of the `wanted` functions that `root` leads to, also through data."""
    reached = walk(root, lambda data: Contents(data).code) if wanted else ()
    return [each for each in reached if id(each) in wanted]


def _code_in(items: list[object]) -> list[object]:
    """Return the partials in items, and the functions and classes that are sent by value.

    All items count, but of their parts only a sample, because most maps have nothing to find.
    """
    found: Members = {}
    seen: Members = {}
    level = items
    for _ in range(_DEPTH_MAX):
        kinds = {*map(type, level)} - ATOMS
        if not kinds:
            break
        found |= by_id([*kinds])
        if any(map(_is_code, kinds)):
            found |= by_id(of_classes(level, _is_code))
        if len(level) > _WIDTH_MAX:
            is_uniform = kinds == {type(level[0]), type(level[-1])}
            level = level if is_uniform else of_classes(level, kinds.__contains__)
            level = level[:: len(level) // _WIDTH_MAX + 1]
        new = by_id([k for k in of_classes(level, _is_searched) if id(k) not in seen])
        seen |= new
        level = gc.get_referents(*map(_shortened, new.values()))
    return [k for k in found.values() if type(k) is partial or is_code_by_value(k)]


def _is_code(kind: type) -> bool:
    return kind is partial or issubclass(kind, CODE)


def _is_searched(kind: type) -> bool:
    return not (kind in ATOMS or issubclass(kind, (*CODE, ModuleType)) or is_stand_in(kind))


def _shortened(value: Any) -> object:  # noqa: ANN401 - any object
    if type(value) not in _CONTAINERS or len(value) <= _WIDTH_MAX:
        return value
    return [*islice(value.items() if type(value) is dict else value, _DEPTH_MAX)]
