"""Finds the objects that a function refers to. `walk` is the only traversal that does so.

A function *carries* its closure, its defaults, the object of a method and the arguments of a
partial. Each task gets its own copy of these, but not of global values and classes.
"""

from __future__ import annotations

import dis
import enum
import itertools
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property, lru_cache, partial
from types import (
    BuiltinFunctionType,
    CellType,
    CodeType,
    FunctionType,
    GetSetDescriptorType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
)
from typing import Any

from parallelz.serialize.by_value.pickler import DataPickler, SizeCounter
from parallelz.serialize.inspection import global_names, is_sent_by_value
from parallelz.serialize.modules.uploads import Upload
from parallelz.serialize.mutable_members import Members, Memo, is_mutable, members_in
from parallelz.serialize.namespace.injected import MISSING
from parallelz.serialize.reducers.arrays import array_type
from parallelz.serialize.reducers.decorated import CACHED, attributes_of
from parallelz.serialize.reducers.table import by_name
from parallelz.system.signal_errors import pass_on_signal_error

ATOMS = frozenset([int, float, complex, bool, str, bytes, type(None), type(...), Upload])
"""Types whose objects never change."""

PARTS_OF: dict[type, Callable[[Any], Iterable[object]]] = {
    tuple: tuple,
    frozenset: tuple,
    staticmethod: lambda method: [method.__func__],
    classmethod: lambda method: [method.__func__],
    property: lambda attribute: [attribute.fget, attribute.fset, attribute.fdel],
    cached_property: lambda attribute: [attribute.func, attribute.attrname],
    CACHED: lambda cached: [cached.__wrapped__, *_flat(attributes_of(cached))],
    partial: lambda made: [made.func, *made.args, *_flat(made.keywords), *_flat(vars(made))],
    MethodType: lambda method: [] if by_name(method) else [method.__self__, method.__func__],
    # Of a list, for example; that of a function is its module.
    BuiltinFunctionType: lambda method: [] if by_name(method) else [method.__self__],
    GetSetDescriptorType: lambda _: [],
    MemberDescriptorType: lambda _: [],
}
"""Returns the contents of wrapper objects, by their type."""

_OF_PYTHON = frozenset(
    [
        "__annotate_func__",
        "__annotations__",
        "__annotations_cache__",
        "__dataclass_fields__",
        "__dataclass_params__",
        "__classdictcell__",
        "_abc_impl",
    ]
)
"""Class attributes that only repeat other attributes, or contain nothing of the user's."""


def walk(
    root: object,
    code_in: Callable[[object], Iterable[object]] = lambda _: (),
    *,
    is_carried: bool = False,
) -> Iterator[object]:
    """Yield the wrappers, functions, classes and modules that are sent with an object.

    The walk does not enter code that the receiver imports, nor data.

    Parameters
    ----------
    code_in
        Called with all other objects that can change; returns the code to visit in each.
    is_carried
        Whether to leave out global values, classes and the functions of `functools.cache`.
    """
    waiting: list[Any] = [root]
    seen = {id(MISSING)}
    while waiting:
        each = waiting.pop()
        kind = type(each)  # not `isinstance`, which asks the object; that may raise
        if kind in ATOMS or id(each) in seen:
            continue
        seen.add(id(each))
        if kind in PARTS_OF:
            if not (is_carried and kind is CACHED):
                waiting += PARTS_OF[kind](each)
        elif not issubclass(kind, FunctionType | type | ModuleType):
            waiting += code_in(each)
            continue
        elif kind is FunctionType and is_sent_by_value(each):
            waiting += own_parts(each)
            if not is_carried:
                waiting += map(each.__globals__.get, global_names(each.__code__))
        elif issubclass(kind, type) and not is_carried and is_sent_by_value(each):
            waiting += [*each.__bases__, *attributes_of_class(each).values()]
        yield each


def attributes_of_class(kind: type) -> dict[str, object]:
    """Return what a class defines, without Python's own tables and members of enumerations."""
    found = {}
    for name, value in list(vars(kind).items()):
        # The members of an enumeration, and Python's tables of them, refer to each other.
        is_of_members = type(kind) is enum.EnumMeta and (
            type(value) is kind or (name.startswith("_") and type(value) in (dict, list))
        )
        if not (name in _OF_PYTHON or is_of_members):
            found[name] = value
    return found


class Survey:
    """Reads data to find the code and the members in it; stops after `nbytes_max` in all.

    Attributes
    ----------
    is_complete
        Whether everything could be read.
    """

    def __init__(self, nbytes_max: int | None = None) -> None:
        scale = SizeCounter(nbytes_max)
        self._pickler = DataPickler(scale, scale.add_buffer)
        self.is_complete = True

    def code_in(self, data: object) -> list[object]:
        """Read an object; return the by-value code in it that was not seen before."""
        count = len(self._pickler.outside)
        try:
            self._pickler.dump(data)
        except Exception as error:  # noqa: BLE001 - the user's __reduce__ may raise anything
            pass_on_signal_error(error)
            self.is_complete = False
        return self._pickler.outside[count:]

    def members(self) -> Members:
        """Return the members of all that was read, and forget it."""
        return members_in(self.memo())

    def memo(self) -> Memo:
        """Return all objects that were read, and forget them."""
        memo: Memo = self._pickler.memo.copy()
        self._pickler.clear_memo()
        return memo


def members_of(root: object, *, is_carried: bool = False) -> Members:
    """Return the members of all data that `walk` finds."""
    survey = Survey()
    for _ in walk(root, survey.code_in, is_carried=is_carried):
        pass
    return survey.members()


def globals_read_by(root: object) -> dict[str, object]:
    """Return the global values of all functions that `walk` finds."""
    return {
        name: each.__globals__.get(name)
        for each in walk(root)
        if type(each) is FunctionType and is_sent_by_value(each)
        for name in global_names(each.__code__)
    }


def data_carried_by(function: object) -> list[object]:
    """Return the outermost objects that a function carries and that can change."""
    found: list[object] = []
    for _ in walk(function, lambda data: found.append(data) or (), is_carried=True):  # type: ignore[func-returns-value]
        pass
    return found


def has_own_parts(function: FunctionType) -> object:
    """Return something true if `own_parts` is not empty."""
    return (
        function.__defaults__
        or function.__kwdefaults__
        or function.__closure__
        or vars(function)
    )


def own_parts(function: FunctionType) -> list[object]:
    """Return the function's own values, with names where they have one."""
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


def may_change(carried: object) -> bool:
    """Return whether a call may mutate the objects that this callable carries.

    The results of `functools.cache` and the machine code of numba do not count, because they
    exist to be reused. Nor do classes, which are the same for all tasks.
    """
    return not all(map(_is_fixed, data_carried_by(carried))) or any(
        not _assigned_names(each.__code__).isdisjoint(each.__code__.co_freevars)  # `nonlocal`
        for each in walk(carried, is_carried=True)
        if type(each) is FunctionType and is_sent_by_value(each)
    )


@lru_cache(maxsize=1024)
def _assigned_names(code: CodeType) -> frozenset[str]:
    """Return the variables of closures to which code, or code inside it, assigns."""
    assigned = (
        step.argval
        for step in dis.get_instructions(code)
        if step.opname in ("STORE_DEREF", "DELETE_DEREF")
    )
    inner = (_assigned_names(each) for each in code.co_consts if isinstance(each, CodeType))
    return frozenset(assigned).union(*inner)


def _is_fixed(value: object) -> bool:
    if type(value) is array_type():
        return not (value.flags.writeable or value.dtype.hasobject)  # type: ignore[attr-defined]
    kind: type = type(value)
    is_compiled = callable(value) and not is_mutable(kind)
    return is_compiled or by_name(value) is not None
