"""Takes apart the records in which the items of a map hold shared values, and rebuilds them.

A *record* is a short tuple, list or dictionary, a `partial`, or an object whose pickle would
have nothing but its attributes. Reading one runs no code of the user.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from types import SimpleNamespace
from typing import Any

from parallelz.serialize.by_value.contents import is_plain_instance
from parallelz.serialize.payload import SIMPLE_TYPES
from parallelz.serialize.reducers.table import reducers
from parallelz.system.python import internals

LENGTH_MAX = 64
"""A longer container is data, and not a record whose fields other rows may share."""


def fields_of(value: Any) -> Iterable[object]:  # noqa: ANN401 - any object
    """Return what a short tuple, list or dictionary holds; nothing for any other object.

    For a dictionary, these are its values.
    """
    if not is_container(type(value)) or len(value) > LENGTH_MAX:
        return ()
    fields: Iterable[object] = value.values() if type(value) is dict else value
    return fields


def is_container(kind: type) -> bool:
    """Return whether a class is tuple, list, dict or a named tuple.

    These can be rebuilt from their values alone. Other subclasses may have further state.
    """
    is_named = kind.__base__ is tuple and hasattr(kind, "_fields") and not kind.__dictoffset__
    return is_named or kind in (tuple, list, dict)


@dataclass
class Holder:
    """A small container or object, split into its class and its values.

    If all items are ``Job(grid, seed)`` with the same large grid, each is sent as a holder
    whose fields are a placeholder for the grid, and the seed. The worker rebuilds the `Job`.

    Attributes
    ----------
    kind
        The class of the record.
    keys
        The keys of a dict. For an object, the names of its attributes and then of its slots.
    slot_count
        How many of the last keys are the names of slots.
    fields
        The values in the record, in the order of the keys if there are any.
    """

    kind: Any
    keys: Sequence[Any]
    slot_count: int
    fields: Sequence[Any]

    def rebuilt(self, fields: list[Any]) -> object:
        """Return a new container or object of the original class, with these values in it.

        `fields` has the order of `self.fields`. Like unpickling, this does not call
        ``__init__``.
        """
        kind = self.kind
        if kind is list:
            return fields
        if kind is partial:
            return partial(fields[0], *fields[1], **fields[2])
        if issubclass(kind, tuple):
            return tuple.__new__(kind, fields)
        pairs = [*zip(self.keys, fields, strict=True)]
        if kind is dict:
            return dict(pairs)
        made = kind.__new__(kind)
        if count := len(pairs) - self.slot_count:
            vars(made).update(pairs[:count])
        for name, value in pairs[count:]:
            object.__setattr__(made, name, value)
        return made


class FieldReader:
    """Splits small containers, partials and ordinary objects into their values.

    It looks at each class only once, and classes may change, so do not keep it beyond one map.
    """

    def __init__(self) -> None:
        self._slots: dict[type, list[str] | None] = {}  # None: its objects are no records

    def holder_of(self, value: Any) -> Holder | None:  # noqa: ANN401 - any object
        """Split a small container, `partial` or ordinary object into its class and values.

        Return None for an object that is too long, or has its own way of pickling.
        """
        kind = type(value)
        if kind is partial and not vars(value):
            return Holder(kind, (), 0, (value.func, value.args, value.keywords))
        if fields := [*fields_of(value)]:
            return Holder(kind, [*value] if kind is dict else (), 0, fields)
        if kind not in self._slots:
            self._slots[kind] = internals.slot_names(kind) if _is_plain(value) else None
        if (slots := self._slots[kind]) is None:
            return None
        attributes = vars(value) if kind.__dictoffset__ else {}
        filled = {name: getattr(value, name) for name in slots if hasattr(value, name)}
        if len(attributes) + len(filled) > LENGTH_MAX:
            return None
        fields = [*attributes.values(), *filled.values()]
        return Holder(kind, [*attributes, *filled], len(filled), fields)

    def held_by(self, value: object, is_whole: Callable[[object], bool]) -> Iterator[object]:
        """Yield the objects inside a task's argument, to find data that many items share.

        Objects for which `is_whole` returns True are not entered. If `value` itself is a tuple,
        list or dict, nothing is yielded; the caller must unpack it.
        """
        waiting = [] if type(value) in (tuple, list, dict) else [value]
        for each in islice(waiting, LENGTH_MAX):  # it grows meanwhile
            if each is not value:
                yield each
            if not is_whole(each) and (holder := self.holder_of(each)):
                waiting += (k for k in holder.fields if type(k) not in SIMPLE_TYPES)


def _is_plain(sample: object) -> bool:
    """Return whether pickle copies the objects of this one's class by their attributes."""
    kind: Any = type(sample)
    if issubclass(kind, tuple | type) or kind in reducers(is_bare=False):
        return False
    if not hasattr(kind, "__setstate__"):
        return kind is SimpleNamespace or is_plain_instance(sample)
    # A frozen dataclass with slots has hooks, which only get past the freezing.
    hooks = (kind.__getstate__, kind.__setstate__)
    return (
        all(getattr(each, "__module__", "") == "dataclasses" for each in hooks)
        and kind.__reduce_ex__ is object.__reduce_ex__
        and kind.__reduce__ is object.__reduce__
    )
