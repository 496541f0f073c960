"""Finds the data that a function refers to, and tells whether its calls may change it.

A function *carries* its closure, its defaults, the object of a method and the arguments of a
partial. Each task gets its own copy of these, but not of global values and classes.
"""

from __future__ import annotations

from types import FunctionType

from parallelz.serialize.by_value.contents import Contents
from parallelz.serialize.by_value.pickler import DataPickler, SizeCounter
from parallelz.serialize.by_value.walk import walk
from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.inspection import is_sent_by_value
from parallelz.serialize.mutable_members import Members, is_mutable, members_in, objects_read_by
from parallelz.serialize.reducers.arrays import array_type
from parallelz.serialize.reducers.table import by_name
from parallelz.system.signals.signal_errors import has_dumped


class Survey:
    """Pickles data without keeping the pickle, to find out what is in it.

    It finds the functions and classes that would be sent by value, and the *members*: the
    mutable objects in the data. One survey can read several objects, and counts what they share
    once.

    Attributes
    ----------
    is_complete
        Whether everything that was read could be pickled.
    size
        Counts the bytes of the pickle.
    """

    def __init__(self) -> None:
        self.size = SizeCounter()
        self._pickler = DataPickler(self.size, self.size.add_buffer)
        self.is_complete = True

    def code_in(self, data: object) -> list[object]:
        """Pickle `data` on trial; return the functions and classes in it that go by value.

        The pickler does not enter them, so the caller can follow them to further data. Those
        that this survey has met before are left out.
        """
        count = len(self._pickler.outside)
        self.is_complete &= has_dumped(self._pickler, data)
        return self._pickler.outside[count:]

    def members(self) -> Members:
        """Return the mutable objects in everything that was read, by their ids."""
        return members_in(objects_read_by(self._pickler))


def members_of(root: object, *, is_carried: bool = False) -> Members:
    """Return the mutable objects that a value or function refers to, by their ids.

    With `is_carried`, those that it reaches only through globals or classes are left out.
    """
    survey = Survey()
    for _ in walk(root, survey.code_in, is_carried=is_carried):
        pass
    return survey.members()


def globals_read_by(root: object) -> dict[str, object]:
    """Return, by name, the globals that a function and the helpers sent with it read.

    `root` is a function, a class or a tuple of them. Only functions that are pickled by value
    count, because their globals must travel with them.
    """
    return {
        name: each.__globals__.get(name)
        for each in walk(root)
        if type(each) is FunctionType and is_sent_by_value(each)
        for name in facts_of(each.__code__).global_names
    }


def data_carried_by(function: object) -> list[object]:
    """Return the mutable data in a callable's closure, defaults, bound arguments or self.

    Only the outermost objects are listed, such as a list but not its items.
    """
    found: list[object] = []
    for _ in walk(function, lambda data: found.append(data) or (), is_carried=True):  # type: ignore[func-returns-value]
        pass
    return found


def may_change(carried: object) -> bool:
    """Return whether a call may mutate the closure, defaults, bound arguments or self.

    If so, each task needs a fresh copy of the callable `carried`, or it would see the changes
    of earlier tasks on its worker.

    The results of `functools.cache` and the machine code of numba do not count, because they
    exist to be reused. Nor do classes, which are the same for all tasks.
    """
    return not all(map(_is_fixed, data_carried_by(carried))) or any(
        not facts_of(each.__code__).nonlocals.isdisjoint(each.__code__.co_freevars)
        for each in walk(carried, is_carried=True)
        if type(each) is FunctionType and is_sent_by_value(each)
    )


def _is_fixed(value: object) -> bool:
    if type(value) is array_type():
        return not (value.flags.writeable or value.dtype.hasobject)  # type: ignore[attr-defined]
    kind: type = type(value)
    if kind in (tuple, frozenset):  # a long one, which `walk` does not enter
        inside = Contents(value)
        return not (inside.groups or inside.code) and all(
            map(_is_fixed, inside.arrays + inside.opaque)
        )
    is_compiled = callable(value) and not is_mutable(kind)
    return is_compiled or by_name(value) is not None
