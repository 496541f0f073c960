"""Follows the references of functions and classes to the code that is shipped with them."""

from __future__ import annotations

import enum
import itertools
import sys
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property, partial
from types import (
    BuiltinFunctionType,
    CellType,
    FunctionType,
    GetSetDescriptorType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
)
from typing import Any

from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.inspection import globals_of, is_sent_by_value
from parallelz.serialize.modules.uploads import Upload
from parallelz.serialize.modules.user_modules import is_own
from parallelz.serialize.namespace.injected import MISSING
from parallelz.serialize.reducers.annotations import (
    IN_CLASSES,
    are_read_by,
    is_annotate,
    types_named_by,
)
from parallelz.serialize.reducers.decorated import CACHED, sent_attributes_of
from parallelz.serialize.reducers.table import by_name

ATOMS = frozenset([int, float, complex, bool, str, bytes, type(None), type(...), Upload])
"""Types whose objects never change."""

PARTS_OF: dict[type, Callable[[Any], Iterable[object]]] = {
    tuple: tuple,
    frozenset: tuple,
    staticmethod: lambda method: [method.__func__],
    classmethod: lambda method: [method.__func__],
    property: lambda attribute: [attribute.fget, attribute.fset, attribute.fdel],
    cached_property: lambda attribute: [attribute.func, attribute.attrname],
    CACHED: lambda cached: [cached.__wrapped__, *_flat(sent_attributes_of(cached))],
    partial: lambda made: [made.func, *made.args, *_flat(made.keywords), *_flat(vars(made))],
    MethodType: lambda method: [] if by_name(method) else [method.__self__, method.__func__],
    # Of a list, for example; that of a function is its module.
    BuiltinFunctionType: lambda method: [] if by_name(method) else [method.__self__],
    GetSetDescriptorType: lambda _: [],
    MemberDescriptorType: lambda _: [],
}
"""Returns the contents of wrapper objects, by their type."""

_ITEMS_MAX = 1000  # a longer tuple counts as data, like a list

_OF_PYTHON = frozenset(
    [
        *IN_CLASSES,
        "__dataclass_fields__",
        "__dataclass_params__",
        "__classdictcell__",
        "__slotnames__",
        "_abc_impl",
    ]
)
"""Class attributes that only repeat other attributes, or contain nothing of the user's."""


def sent_with(code: Any) -> list[object]:  # noqa: ANN401 - a function, class or module
    """Return the objects that are shipped with code; none if the receiver imports it."""
    if issubclass(type(code), ModuleType) or is_annotate(code) or not is_sent_by_value(code):
        return []
    if type(code) is not FunctionType:
        return [*code.__bases__, *attributes_of_class(code).values()]
    return [*own_parts(code), *map(globals_of(code).get, facts_of(code.__code__).global_names)]


def _carried_by(code: object) -> list[object]:
    if type(code) is not FunctionType or is_annotate(code):
        return []
    return own_parts(code) if is_sent_by_value(code) else []


def helpers_of(code: object) -> list[object]:
    """Return the user's functions that a function names, as ``solve`` or ``lab.solve``."""
    if type(code) is not FunctionType or not is_own(code.__globals__.get("__name__")):
        return []
    named = _named_by(code)
    return [each for each in named if type(each) is FunctionType and is_own(each.__module__)]


def used_by(code: object) -> list[object]:
    """Return the objects that a user's function or class refers to, shipped or not."""
    if type(code) is FunctionType:
        is_of_user = is_own(code.__globals__.get("__name__"))
        return [*own_parts(code), *(_named_by(code) if is_of_user else ())]
    if isinstance(code, type) and is_own(code.__module__):
        return [*code.__bases__, *attributes_of_class(code).values()]
    return []


def variables_of(function: FunctionType) -> dict[str, object]:
    """Return the values of a function's closure and of the globals that it reads, by name.

    A global that is not defined gives None.
    """
    code, names = function.__code__, globals_of(function)
    cells = zip(code.co_freevars, map(_content, function.__closure__ or ()), strict=True)
    return {name: names.get(name) for name in facts_of(code).global_names} | dict(cells)


def _named_by(code: FunctionType) -> list[object]:
    facts = facts_of(code.__code__)
    named = [
        *map(globals_of(code).get, facts.global_names),
        *map(sys.modules.get, facts.imports),
    ]
    for module in [m for m in named if type(m) is ModuleType and is_own(m.__name__)]:
        named += map(vars(module).get, facts.words)
    return named


def walk(
    root: object,
    code_in: Callable[[object], Iterable[object]] = lambda _: (),
    *,
    is_carried: bool = False,
    inside: Callable[[Any], Iterable[object]] = sent_with,
) -> Iterator[object]:
    """Yield the functions, classes, modules and wrappers that an object leads to.

    Wrappers are the types in `PARTS_OF`, such as tuples, partials and bound methods. Data, such
    as a list or an instance, is neither yielded nor entered, but passed to `code_in`.

    Parameters
    ----------
    code_in
        Called with each object of data that can change, and with each long tuple. It returns
        the objects in it at which the walk continues.
    is_carried
        Whether to follow only what a callable holds itself, such as its closure and defaults.
        Globals, the attributes of classes and the functions behind `functools.cache` are left
        out.
    inside
        Returns the objects to visit next, given a function, class or module.
    """
    waiting: list[Any] = [root]
    seen = {id(MISSING)}
    while waiting:
        each = waiting.pop()
        kind = type(each)  # not `isinstance`, which asks the object; that may raise
        if kind in ATOMS or id(each) in seen:
            continue
        seen.add(id(each))
        is_long = kind in (tuple, frozenset) and len(each) > _ITEMS_MAX and each is not root
        if kind in PARTS_OF and not is_long:
            if not (is_carried and kind is CACHED):
                waiting += PARTS_OF[kind](each)
        elif not issubclass(kind, FunctionType | type | ModuleType):
            waiting += code_in(each)
            continue
        else:
            waiting += _carried_by(each) if is_carried else inside(each)
        yield each


def functions_in(root: object, inside: Callable[[Any], Iterable[object]]) -> list[FunctionType]:
    """Return the functions that `root` leads to, also those behind decorator objects."""
    return [each for each in walk(root, _wrapped, inside=inside) if type(each) is FunctionType]


class SentGlobals:
    """Remembers which objects the global variables are that travel with a class."""

    def __init__(self, kind: type) -> None:
        self._bindings = [
            (each.__globals__, name, each.__globals__.get(name))
            for each in filter(is_sent_by_value, functions_in(kind, sent_with))
            for name in facts_of(each.__code__).global_names
        ]

    def is_any_rebound(self) -> bool:
        return any(names.get(name) is not value for names, name, value in self._bindings)


def _wrapped(value: object) -> list[object]:
    try:
        return [object.__getattribute__(value, "__dict__").get("__wrapped__")]
    except AttributeError:
        return []


def reads_annotations(root: object) -> bool:
    """Return whether any code that an object leads to reads annotations.

    It is a guess from names such as ``get_type_hints``.
    """
    functions = [each for each in walk(root) if type(each) is FunctionType]
    words = {each.__name__ for each in functions}
    words.update(
        *(facts_of(each.__code__).words for each in filter(is_sent_by_value, functions))
    )
    return are_read_by(words)


def quoted_types(root: object) -> list[tuple[dict[str, Any], str]]:
    """Return the namespace and name of each global type in an annotation like ``"Node"``.

    Return [] unless the code that `root` leads to reads annotations.

    Such a type is only a string in the code, so pickling would miss it. It must be shipped,
    too, or `typing.get_type_hints` would fail on the engine.
    """
    if not reads_annotations(root):
        return []
    # The fields of a field's class count, too.
    named: list[tuple[dict[str, Any], str]] = []

    def inside(code: Any) -> list[object]:  # noqa: ANN401 - a function, class or module
        if issubclass(type(code), ModuleType) or not is_sent_by_value(code):
            return []
        more = list(types_named_by(code))
        named.extend(more)
        return [*sent_with(code), *(namespace[name] for namespace, name in more)]

    functions_in(root, inside)
    return named


def attributes_of_class(kind: type) -> dict[str, object]:
    """Return a class's own attributes by name, such as its methods and constants.

    Python's bookkeeping, such as ``_abc_impl``, is left out because it has nothing of the
    user's. So are the members of an enumeration, which refer to each other.
    """
    found = {}
    for name, value in list(vars(kind).items()):
        # The members of an enumeration, and Python's tables of them, refer to each other.
        is_of_members = type(kind) is enum.EnumMeta and (
            type(value) is kind or (name.startswith("_") and type(value) in (dict, list))
        )
        if not (name in _OF_PYTHON or is_of_members):
            found[name] = value
    return found


def has_own_parts(function: FunctionType) -> object:
    """Return a true value if a function has defaults, a closure or attributes.

    Without these, two function objects with the same code and globals behave alike, so they
    need no further comparing.
    """
    return (
        function.__defaults__
        or function.__kwdefaults__
        or function.__closure__
        or vars(function)
    )


def own_parts(function: FunctionType) -> list[object]:
    """Return a function's defaults, attributes and closure values as one flat list.

    Keyword defaults and attributes contribute both their names and their values.

    Two function objects with the same code and globals can behave differently through these.
    """
    parts: list[object] = list(function.__defaults__ or ())
    for named in (function.__kwdefaults__, vars(function)):
        if named:
            parts += _flat(named)
    return [*parts, *map(_content, function.__closure__ or ())]


def _flat(named: dict[str, object]) -> Iterable[object]:
    return itertools.chain.from_iterable(named.items())


def _content(cell: CellType) -> object:
    try:
        return cell.cell_contents
    except ValueError:
        return MISSING
