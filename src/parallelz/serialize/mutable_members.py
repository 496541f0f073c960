"""Finds the *members* of a value: the mutable objects in it, whose identity matters.

Two values *overlap* if they have a member in common. The memo of the pickler that has just read
a value lists all of its objects, so finding the members runs no code of the user.
"""

from __future__ import annotations

import enum
import gc
import operator
from functools import lru_cache, partial
from itertools import compress
from types import BuiltinFunctionType, CodeType, MethodType, ModuleType

from parallelz.serialize.reducers import unsendable
from parallelz.serialize.reducers.table import by_name

Members = dict[int, object]
"""Objects by their ids, which stay valid because the dictionary keeps them alive."""

Memo = dict[int, tuple[int, object]]
"""A copy of a pickler's memo: the number of each object, and the object, by its id."""

_CODE = (type, MethodType, BuiltinFunctionType, ModuleType, CodeType)
_CONSTANT_CLASSES = {
    "astropy": {"UnitBase"},
    "builtins": {"slice"},
    "logging": {"Logger"},
    "numpy": {"ufunc", "_ArrayFunctionDispatcher", "dtype"},
    "datetime": {"tzinfo"},
    "jaxlib": {"PjitFunction"},
    "numba": {"Dispatcher", "DUFunc", "GUFunc", "CFunc"},
    "parallelz": {"Upload"},
    "pandas": {"Index", "Timestamp", "Timedelta", "ExtensionDtype"},
    "sympy": {"Basic"},
    "torch": {"dtype", "layout", "memory_format"},
}
"""By package: classes that look mutable, but whose objects are constants or singletons."""


def members_in(memo: Memo) -> Members:
    """Return the members of all that a pickler has read, in the order in which it met them."""
    objects = list(map(operator.itemgetter(1), memo.values()))
    kinds = set(map(type, objects))
    mutable = set(filter(is_mutable, kinds))
    entries = compress(memo.values(), map(mutable.__contains__, map(type, objects)))
    found = [each for _, each in sorted(entries, key=operator.itemgetter(0))]
    members = dict(zip(map(id, found), found, strict=True))
    constant = {kind for kind in kinds - mutable if _is_constant(kind)}
    waiting = list(compress(objects, map(constant.__contains__, map(type, objects))))
    waiting += (vars(each) for each in waiting[:] if type(each).__dictoffset__)
    while waiting:  # what constants consist of, such as the labels of all slices of a table
        inside = gc.get_referents(*waiting)
        members_inside = (members.pop(id(each), None) for each in inside)
        waiting = [each for each in members_inside if each is not None]
        waiting += (each for each in inside if type(each) is tuple)
    for kind in mutable:  # a list of the class, which pandas pickles with each table
        members.pop(id(getattr(kind, "_metadata", None)), None)
    return members


def overlap(one: Members, other: Members | Memo) -> bool:
    """Return whether two values have a member in common that a copy would separate."""
    return any(by_name(one[key]) is None for key in one.keys() & other.keys())


@lru_cache(maxsize=256)
def is_mutable(kind: type) -> bool:
    """Return whether a task may change objects of a class, apart from compiling them."""
    if not kind.__dictoffset__ and kind.__hash__ not in (None, object.__hash__):  # type: ignore[comparison-overlap]
        return False  # its hash comes from its content, as that of a string or a date does
    is_callable = any("__call__" in vars(base) for base in kind.__mro__)
    # Also those of Cython and `functools.cache`. A partial has `__get__` since Python 3.13.
    is_function = hasattr(kind, "__get__") and is_callable and kind is not partial
    is_code = is_function or issubclass(kind, (*_CODE, enum.Enum))
    return not (is_code or kind in (object, *unsendable.kinds) or _is_constant(kind))


@lru_cache(maxsize=256)
def _is_constant(kind: type) -> bool:
    return any(
        base.__name__ in _CONSTANT_CLASSES.get(str(base.__module__).partition(".")[0], ())
        for base in kind.__mro__
    )
