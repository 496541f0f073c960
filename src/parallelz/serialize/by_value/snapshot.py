"""Detects whether anything that a function or class refers to has changed.

The sender must know that before it reuses a pickle. Pickling again is a hundred times slower.

Immutable objects are compared by identity; lists, dicts and plain instances, item by item.
Other mutable objects, such as a DataFrame, are pickled, which takes microseconds, and the
pickles are compared. Array data is compared in place, because a copy takes ten times as long.
"""

from __future__ import annotations

import abc
import copyreg
import enum
import functools
import gc
import inspect
import io
import operator
import pickle
import sys
from collections.abc import Callable, Iterable
from types import FunctionType, GetSetDescriptorType, ModuleType
from typing import Any

from parallelz.serialize.by_value.captured import Survey
from parallelz.serialize.by_value.pickler import VALUE_BYTES_MAX, DataPickler
from parallelz.serialize.by_value.type_forms import state_of_members
from parallelz.serialize.by_value.walk import (
    ATOMS,
    PARTS_OF,
    own_parts,
    quoted_types,
    sent_with,
    walk,
)
from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.inspection import goes_by_value, is_sent_by_value
from parallelz.serialize.mutable_members import Members
from parallelz.serialize.namespace.injected import MISSING
from parallelz.serialize.reducers.annotations import annotations_of, evaluated
from parallelz.serialize.reducers.arrays import array_type, is_constant
from parallelz.serialize.reducers.decorated import CACHED
from parallelz.serialize.reducers.table import MAIN_MODULES, by_name, reducers
from parallelz.system.signal_errors import pass_on_signal_error

_CHANGING_WRAPPERS = (CACHED, functools.cached_property, functools.partial)
_REFERENCE_BYTES = 8
_layout_of = operator.attrgetter(
    "dtype", "dtype.metadata", "shape", "strides", "flags.writeable"
)
_UNUSED = 2  # references to an object that nothing else needs
_PLAIN_COUNT_MAX = 16  # with more objects, one pickle is faster than looking at each
_HOOKS = ("__reduce__", "__reduce_ex__", "__getnewargs__", "__getnewargs_ex__", "__getstate__")
_NOT_PLAIN = frozenset([*_HOOKS, "__slots__", "__getattribute__"])


class Snapshot:
    """Everything that a function, class or other object refers to.

    Parameters
    ----------
    watched
        Is sent by value. Its own parts are not watched if it is a function.
    nbytes_max
        The memory limit for comparing mutable objects.

    Attributes
    ----------
    is_complete
        Whether `is_unchanged` notices every change.
    imports
        Names of modules that the functions import when they run.
    members
        The members of its data.
    nbytes
        The memory that this object needs for comparing.
    """

    def __init__(self, watched: object, nbytes_max: int = VALUE_BYTES_MAX) -> None:
        self.is_complete = True
        self.imports: list[str] = []
        self.members: Members = {}
        self._globals: list[tuple[dict[str, object], str, object]] = []
        # How to read the parts of an object, the object, and the parts that it had.
        self._parts: list[tuple[Callable[[Any], Any], Any, list[object]]] = []
        self._data: list[_Snapshot | _ArraySnapshot] = []
        self.nbytes, self._nbytes_max = 0, nbytes_max
        self._module_count: int | None = None  # matters for functions that use a package
        self._abc_token: object = None  # changes with each `register` of an abstract class
        survey = Survey(nbytes_max)
        self._globals += ((names, name, names[name]) for names, name in quoted_types(watched))
        roots = (*(value for *_, value in self._globals), watched)
        for each in walk(roots, functools.partial(self._add_data, survey), inside=_inside):
            self._add(each, is_root=each is watched)
        if self.is_complete:
            self._add_members(survey.members())

    @functools.cached_property
    def reads_data(self) -> bool:
        """Whether any of the functions reads a mutable global value of the program."""
        return any(
            id(value) in self.members and namespace.get("__name__") in MAIN_MODULES
            for namespace, _, value in self._globals
        )

    def is_unchanged(self) -> bool:
        """Return whether everything is as it was."""
        for namespace, name, value in self._globals:
            if namespace.get(name, MISSING) is not value:
                return False
        for read, owner, parts in self._parts:
            if not are_same(read(owner), parts):
                return False
        if self._module_count is not None and self._module_count != len(sys.modules):
            return False
        if self._abc_token is not None and self._abc_token != abc.get_cache_token():
            return False
        return not self._data or all(each.is_unchanged() for each in self._data)

    def _add(self, found: Any, *, is_root: bool) -> None:  # noqa: ANN401 - what `walk` yields
        kind = type(found)
        if kind in _CHANGING_WRAPPERS:
            self._add_parts(PARTS_OF[kind], found)
        elif issubclass(kind, ModuleType):
            if hasattr(found, "__path__"):
                self._module_count = len(sys.modules)
            name = found.__name__
            self.is_complete &= name in sys.modules and not goes_by_value(name)
        elif kind is FunctionType and is_sent_by_value(found):
            self.imports += facts_of(found.__code__).imports
            for name in facts_of(found.__code__).global_names:
                value = found.__globals__.get(name, MISSING)
                self._globals.append((found.__globals__, name, value))
            if not is_root:
                self._add_parts(_code_and_parts, found)
        elif issubclass(kind, type) and is_sent_by_value(found):
            # Its metaclass is not watched, nor what a reducer for that reads.
            self.is_complete &= not (is_sent_by_value(kind) or kind in reducers(is_bare=False))
            self._add_parts(_attributes_of, found)
            if issubclass(kind, enum.EnumMeta):
                self._add_parts(_attributes_of_members, found)
            if issubclass(kind, abc.ABCMeta):
                self._abc_token = abc.get_cache_token()

    def _add_parts(self, read: Callable[[Any], Any], owner: object) -> None:
        self._parts.append((read, owner, [*read(owner)]))

    def _add_data(self, survey: Survey, value: Any) -> Iterable[object]:  # noqa: ANN401 - any object
        """Add a mutable object; return the code in it."""
        if not self.is_complete or is_constant(value):
            return ()
        code: Iterable[object] = ()
        try:
            if type(value) in (list, dict) and ATOMS.issuperset(map(type, _items_of(value))):
                self._add_items(value)
                self.members[id(value)] = value
            elif by_name(value) is None:
                code = survey.code_in(value)
                if survey.is_complete:
                    self._add_state(value)
            self.is_complete = survey.is_complete and self.nbytes <= self._nbytes_max
        except Exception as error:  # noqa: BLE001 - the user's __reduce__ may raise anything
            pass_on_signal_error(error)
            self.is_complete = False
        return code

    def _add_state(self, value: object) -> None:
        plain = _plain_objects_in(value)
        for each in plain or [value]:
            if plain and type(each) is not array_type():
                self._add_items(each)
            else:
                self._data.append(_ArraySnapshot(each) if plain else _Snapshot(each))
                self.nbytes += self._data[-1].nbytes

    def _add_items(self, value: object) -> None:
        self._add_parts(_items_of, value)
        self.nbytes += len(self._parts[-1][2]) * _REFERENCE_BYTES

    def _add_members(self, members: Members) -> None:
        """Notice if a member is replaced by an equal object, which no snapshot shows."""
        # Only `members` and the call refer to the temporary objects of pickling.
        lasting = [members[key] for key in members if sys.getrefcount(members[key]) > _UNUSED]
        self.members.update(zip(map(id, lasting), lasting, strict=True))
        holders = [m for m in lasting if not ATOMS.issuperset(map(type, gc.get_referents(m)))]
        if holders:
            self._add_parts(lambda each: gc.get_referents(*each), holders)


def _inside(code: Any) -> list[object]:  # noqa: ANN401 - a function, class or module
    """Return the objects that are shipped with code, and the code in its annotations."""
    found = sent_with(code)
    if not issubclass(type(code), ModuleType) and is_sent_by_value(code):
        found += (value for *_, value in state_of_members(code))
        for each in (*annotations_of(code).values(), *getattr(code, "__type_params__", ())):
            found += [each] if type(each) in (type, str) else Survey().code_in(each)
    return found


def _code_and_parts(function: FunctionType) -> list[object]:
    return [function.__code__, *own_parts(function), *evaluated(function).values()]


def _attributes_of(owner: type) -> list[object]:
    """Return the names and values of a class's own attributes, its bases and annotations."""
    annotations, attributes = evaluated(owner).values(), vars(owner)
    return [*attributes, *attributes.values(), owner.__bases__, *annotations]


def _attributes_of_members(kind: Any) -> list[object]:  # noqa: ANN401 - an enumeration
    return [each for member in kind.__members__.values() for each in vars(member).values()]


def are_same(now: list[object], before: list[object]) -> bool:
    """Return whether two lists have the same objects in the same order."""
    return len(now) == len(before) and all(map(operator.is_, now, before))


def _items_of(value: Any) -> list[object]:  # noqa: ANN401 - a list, dict or plain instance
    if type(value) is list:
        return value
    if type(value) is dict:
        return [*value, *value.values()]
    kind, items = type(value), vars(value)
    hooks = [getattr(kind, name, None) for name in _HOOKS]  # its class may get one later
    return [*items, *items.values(), kind, *hooks, copyreg.dispatch_table.get(kind)]


def _plain_objects_in(value: object) -> list[object]:
    """Return the few lists, dicts, instances and arrays of a value; none if it has others."""
    found: dict[int, object] = {}
    waiting: list[Any] = [value]
    while waiting:
        kind = type(each := waiting.pop())
        if kind in ATOMS or id(each) in found:
            continue
        found[id(each)] = each
        if kind is array_type():
            if each.dtype.kind not in "biufc" or each.dtype.metadata or not each.flags.forc:
                return []
        elif kind in (tuple, list, dict):
            waiting += each if kind is tuple else _items_of(each)
        elif _is_plain(kind):
            waiting += _items_of(vars(each))
        else:
            return []
        if len(found) > _PLAIN_COUNT_MAX or len(waiting) > _PLAIN_COUNT_MAX**2:
            return []
    return [each for each in found.values() if type(each) is not tuple]


def _is_plain(kind: type) -> bool:
    """Return whether the pickle of an instance has nothing but its class and `vars`."""
    return (
        kind.__dictoffset__ != 0
        and kind.__basicsize__ == Snapshot.__basicsize__  # no base keeps state of its own
        and kind not in copyreg.dispatch_table
        and type(inspect.getattr_static(kind, "__dict__")) is GetSetDescriptorType
        and all(_NOT_PLAIN.isdisjoint(vars(base)) for base in kind.__mro__[:-1])
    )


class _ArraySnapshot:
    """The state of a contiguous array of numbers."""

    def __init__(self, array: Any) -> None:  # noqa: ANN401 - numpy is optional
        self._array, self._layout = array, _layout_of(array)
        self._content = bytes(pickle.PickleBuffer(array).raw())
        self.nbytes = len(self._content)

    def is_unchanged(self) -> bool:
        """Return whether the array is as it was."""
        is_alike = _layout_of(self._array) == self._layout
        return is_alike and _are_equal(self._content, pickle.PickleBuffer(self._array))


class _Snapshot:
    """The state of an object that can change in place.

    Raises
    ------
    Exception
        What the object raises if it cannot be pickled.
    """

    __slots__ = ("_buffers", "_code", "_pickled", "_value", "nbytes")

    def __init__(self, value: object) -> None:
        self._value = value
        buffers: list[pickle.PickleBuffer] = []
        self._code: list[object] | None = None  # None: pickle itself suffices, which is faster
        try:
            self._pickled = pickle.dumps(value, 5, buffer_callback=buffers.append)
        except (pickle.PicklingError, AttributeError, TypeError):  # a lambda, for example
            buffers.clear()
            self._pickled, self._code = _dump_without_code(value, buffers)
        self._buffers = [bytes(buffer.raw()) for buffer in buffers]
        self.nbytes = len(self._pickled) + sum(map(len, self._buffers))

    def is_unchanged(self) -> bool:
        """Return whether the object is as it was."""
        now: list[pickle.PickleBuffer] = []
        try:
            if self._code is None:
                pickled = pickle.dumps(self._value, 5, buffer_callback=now.append)
            else:
                pickled, code = _dump_without_code(self._value, now)
                if not are_same(code, self._code):
                    return False
            return (
                pickled == self._pickled
                and len(now) == len(self._buffers)
                and all(map(_are_equal, self._buffers, now))
            )
        except Exception as error:  # noqa: BLE001 - the user's __reduce__ may raise anything
            pass_on_signal_error(error)
            return False


def _dump_without_code(value: object, buffers: list[Any]) -> tuple[bytes, list[object]]:
    file = io.BytesIO()
    pickler = DataPickler(file, buffers.append)
    pickler.dump(value)
    return file.getvalue(), pickler.outside


def _are_equal(before: bytes, now: pickle.PickleBuffer) -> bool:
    raw = now.raw()
    # Python compares the items of a memoryview one by one, but here the memory as a whole.
    return len(before) == len(raw) and before.startswith(raw)
