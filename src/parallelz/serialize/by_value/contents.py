"""Lists what a value consists of, without pickling it and without a Python loop over its parts.

An object is *plain* if its pickle has nothing but its class, items and attributes: a list, a
dict or an ordinary instance. It is unchanged as long as it holds the very same objects, which
is several times faster to check than its pickle. All objects of one class at one depth are read
together, by iterators that run in C.
"""

from __future__ import annotations

import copyreg
import datetime
import operator
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import chain, compress, islice, repeat
from types import FunctionType, GetSetDescriptorType, MemberDescriptorType, SimpleNamespace
from typing import Any, NamedTuple

from parallelz.serialize.by_value.type_forms import KINDS
from parallelz.serialize.by_value.walk import ATOMS
from parallelz.serialize.inspection import is_sent_by_value
from parallelz.serialize.mutable_members import Members, is_mutable
from parallelz.serialize.reducers.arrays import array_type, number_types, reduce_bare_array
from parallelz.serialize.reducers.decorated import CACHED
from parallelz.serialize.reducers.shared import home_of_handles
from parallelz.serialize.reducers.table import reducers, serializers

CODE = (FunctionType, CACHED, type)

Reader = Callable[[Sequence[Any]], Iterable[object]]
"""Returns the parts of many objects of one class."""

_HOOKS = ("__reduce__", "__reduce_ex__", "__getnewargs__", "__getnewargs_ex__", "__getstate__")
_WITH_OWN_RULES = sys.stdlib_module_names - {"__main__", "argparse"}
_UNSET = b"the value of an empty slot"
_flat = chain.from_iterable


class Group(NamedTuple):
    """Plain objects of one class, and the parts that they had."""

    objects: Sequence[Any]
    read: Reader
    parts: list[object]
    lengths: list[int]  # of containers, between which an item may move

    def is_unchanged(self) -> bool:
        """Return whether the objects have the same parts as before."""
        objects, read, parts, lengths = self
        try:
            return are_same([*read(objects)], parts) and (
                not lengths or [*map(len, objects)] == lengths
            )
        except (RuntimeError, TypeError):  # another thread changes one, or it has another class
            return False


class Contents:
    """The plain objects in a value, and those at which they end.

    Attributes
    ----------
    groups
        The state of the plain objects that can change.
    members
        The plain members and the `arrays`, in the same order for equal values.
    classes
        Those of the plain instances.
    code
        The functions and classes that are sent by value.
    arrays
        The arrays that hold no objects.
    opaque
        All other objects. Only a pickler can tell what is in them.
    part_count
        The number of references in the plain objects.
    """

    def __init__(self, value: object) -> None:
        self.value = value
        self.groups: list[Group] = []
        self.members: Members = {}
        self.classes: set[type] = set()
        self.code: list[object] = []
        self.arrays: list[Any] = []
        self.opaque: list[object] = []
        self.part_count = 0
        others: Members = {}  # what was seen, apart from the members
        level, skipped = [[value]], atoms()
        for _ in range(sys.getrecursionlimit()):  # pickle would hardly get further
            by_class = _by_class(level, skipped)
            if not by_class:
                return
            level = [self._add(kind, objects, others) for kind, objects in by_class.items()]
        self.opaque += _flat(level)

    def _add(self, kind: type, objects: list[Any], others: Members) -> list[object]:
        """Add those of the objects that are new, and return their parts."""
        read = _reader_of(objects[0])
        if read is None:
            if issubclass(kind, CODE):
                self.code += filter(is_sent_by_value, _new(objects, others))
            elif _are_arrays_without_objects(kind, objects):
                self.arrays += _new(objects, self.members)
            else:
                self.opaque += _new(objects, others)
            return []
        objects = _new(objects, self.members if is_mutable(kind) else others)
        has_lengths = kind in _CONTAINERS and len(objects) > 1
        lengths = [*map(len, objects)] if has_lengths else []
        parts = [*read(objects)]
        self.part_count += len(parts)
        if objects and kind not in _IMMUTABLE:
            self.groups.append(Group(objects, read, parts, lengths))
        if kind not in _READERS:
            self.classes.add(kind)
        return parts


class ContentsCache:
    """Reads each value once, so it must not be used after a value has changed."""

    def __init__(self) -> None:
        self._known: dict[int, Contents] = {}

    def of(self, value: object) -> Contents:
        """Return the contents of a value."""
        if id(value) not in self._known:
            self._known[id(value)] = Contents(value)
        return self._known[id(value)]


def are_same(now: list[object], before: list[object]) -> bool:
    """Return whether two lists have the same objects in the same order."""
    return len(now) == len(before) and all(map(operator.is_, now, before))


def atoms() -> frozenset[type]:
    """Return the types whose objects never change, and have no code or members in them."""
    numbers = () if array_type() is None else number_types()
    return ATOMS.union(numbers, [datetime.date, datetime.timedelta, range])


def _by_class(level: list[list[object]], skipped: frozenset[type]) -> dict[type, list[object]]:
    """Sort the objects in some lists by their classes, and keep their order."""
    found: dict[type, list[object]] = defaultdict(list)
    for objects in level:
        if not (kinds := set(map(type, objects)) - skipped):
            continue
        wanted = [*compress(objects, map(kinds.__contains__, map(type, objects)))]
        if len(kinds) == 1:
            found[kinds.pop()] += wanted
        else:
            deque(map(list.append, map(found.__getitem__, map(type, wanted)), wanted), 0)
    return found


def _new(objects: list[object], seen: Members) -> list[object]:
    """Add objects to those that were seen; return the new ones, each once."""
    count = len(seen)
    seen.update(zip(map(id, objects), objects, strict=True))
    added = len(seen) - count
    return objects if added == len(objects) else [*islice(reversed(seen.values()), added)]


def _are_arrays_without_objects(kind: type, objects: list[Any]) -> bool:
    return reducers(is_bare=True).get(kind) is reduce_bare_array and not any(
        map(operator.attrgetter("dtype.hasobject"), objects)
    )


# -- which objects are plain, and how to read them ----------------------------------------


def _items(dicts: Sequence[Any], kind: Any = dict) -> Iterable[object]:  # noqa: ANN401 - a class of dicts
    return chain(_flat(filter(None, dicts)), _flat(map(kind.values, filter(None, dicts))))


def _attribute(name: str, objects: Sequence[object]) -> Iterable[object]:
    return map(getattr, objects, repeat(name), repeat(_UNSET))


def _joined(readers: Sequence[Reader], objects: Sequence[object]) -> Iterable[object]:
    return _flat([read(objects) for read in readers])


_CONTAINERS: dict[type, Reader] = {
    list: _flat,
    set: _flat,
    deque: _flat,
    dict: _items,
    Counter: _items,
    defaultdict: lambda dicts: chain(_items(dicts), _attribute("default_factory", dicts)),
    OrderedDict: lambda dicts: chain(_items(dicts, OrderedDict), map(vars, dicts)),
}
_IMMUTABLE: dict[type, Reader] = {
    tuple: _flat,
    frozenset: _flat,
    datetime.datetime: partial(_attribute, "tzinfo"),
}
_READERS: dict[type, Reader] = {
    **_CONTAINERS,
    **_IMMUTABLE,
    SimpleNamespace: partial(map, vars),
}


def _reader_of(sample: object) -> Reader | None:
    """Return how to read the objects of this one's class; None unless they are plain."""
    kind = type(sample)
    if kind in _READERS and kind not in serializers and kind not in copyreg.dispatch_table:
        return _READERS[kind]
    if not is_plain_instance(sample):
        return None
    readers: list[Reader] = [partial(map, type)]
    readers += (partial(_attribute, name) for name in _slots_of(kind))
    if kind.__dictoffset__:
        readers.append(partial(map, vars))
    if issubclass(kind, tuple):
        readers.append(lambda tuples: _flat(map(tuple.__iter__, tuples)))
    return partial(_joined, readers)


def is_plain_instance(sample: object) -> bool:
    """Return whether all objects of this one's class are pickled by pickle's default rule."""
    kind: type = type(sample)
    defined: dict[str, object] = {}
    for base in reversed(kind.__mro__):
        defined |= {} if base in (object, tuple) else vars(base).copy()
    arguments = getattr(defined.get("__getnewargs__"), "__code__", None)
    if is_named_tuple := arguments is Group.__getnewargs__.__code__:
        del defined["__getnewargs__"]
    if (
        not (is_named_tuple if issubclass(kind, tuple | list | dict) else is_mutable(kind))
        or not defined.keys().isdisjoint([*_HOOKS, "__getattribute__", "__class__"])
        or type(defined.get("__dict__")) not in (GetSetDescriptorType, type(None))
        or _has_own_rule(kind)
    ):
        return False
    slots = {type(defined.get(name)) for name in _slots_of(kind)}
    if slots and ("__getattr__" in defined or slots != {MemberDescriptorType}):
        return False
    try:
        object.__reduce_ex__(sample, 5)
    except TypeError:  # a base class that is written in C has state of its own
        return False
    return True


def _has_own_rule(kind: type) -> bool:
    """Return whether our picklers or cloudpickle may treat a class specially."""
    return (
        kind in reducers(is_bare=True)
        or str(kind.__module__).partition(".")[0] in _WITH_OWN_RULES
        or kind.__name__ in KINDS
        or bool(home_of_handles(kind))
    )


def _slots_of(kind: type) -> list[str]:
    return copyreg._slotnames(kind)  # type: ignore[attr-defined,no-any-return]


def hooks_of(kind: type) -> list[object]:
    """Return what changes if the objects of a plain class get another way to be pickled."""
    hooks = map(getattr, repeat(kind), _HOOKS, repeat(None))
    return [*hooks, copyreg.dispatch_table.get(kind), serializers.get(kind)]
