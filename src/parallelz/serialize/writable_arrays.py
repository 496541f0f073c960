"""Gives executors writable arrays, as `ProcessPoolExecutor` does; see `arrays` for views.

Arrays travel as usual, so that one which many tasks share is sent once. The receiver copies
those that arrive read-only.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from functools import partial
from typing import Any, cast

from parallelz.serialize.payload import SIMPLE_TYPES, Call
from parallelz.serialize.reducers.arrays import array_type, has_bare_array
from parallelz.serialize.reducers.shared import Detached

WRITABLE = "<writable>"
"""A key among the keyword arguments of a call that wants writable arrays."""

is_for_all_calls = False
"""On an engine: whether calls get writable arrays without that key."""

_CONTAINERS = frozenset([list, tuple, dict])


def want_for_all_calls() -> None:
    """Make this engine give all later calls writable numpy arrays, not read-only ones.

    It exists for compatibility: tasks that release 0.4.0 has stored in a history call it when
    they run again.
    """
    global is_for_all_calls
    is_for_all_calls = True


def call_with_writable(
    function: Callable[..., object], /, *args: object, **kwargs: object
) -> object:
    """Call `function` after making the numpy arrays in its positional arguments writable."""
    return function(*writable_arguments(args), **kwargs)


def wanting_writable(call: Call) -> Call:
    """Return the same call, marked so that the engine makes its arrays writable."""
    kind, args, kwargs = call
    if array_type() is None or SIMPLE_TYPES.issuperset(map(type, (*args, *kwargs.values()))):
        return call
    return kind, args, {**kwargs, WRITABLE: True}


def with_writable_arrays(obj: object) -> object:
    """Return an unpickled object with its read-only arrays replaced by writable ones.

    Only arrays that stand alone or in lists, tuples and dicts are replaced. Lists and dicts are
    changed in place.
    """
    array = array_type()
    if array is None or not has_bare_array([obj], is_writable=False):
        return obj
    return _writable(obj, _CONTAINERS | {array}, {})


def writable_arguments(args: tuple[object, ...]) -> tuple[Any, ...]:
    if len(args) == 1 and type(args[0]) is array_type():
        return (_writable_array(args[0]),)
    if SIMPLE_TYPES.issuperset(map(type, args)):
        return args
    return cast("tuple[Any, ...]", with_writable_arrays(args))


def writable_call(function: object, *arguments: object, is_joint: bool) -> tuple[Any, ...]:
    """Return a function and its arguments, with read-only arrays made writable.

    `is_joint` says that they were pickled together. Then an array that a `partial` and the
    arguments share stays one array.
    """
    if not is_joint or type(function) is not partial:
        return function, *cast("Any", with_writable_arrays(arguments))
    made: Any = with_writable_arrays((function.args, function.keywords, *arguments))
    return partial(function.func, *made[0], **made[1]), *made[2:]


def _writable(obj: Any, wanted: frozenset[type], seen: dict[int, tuple[Any, Any]]) -> object:  # noqa: ANN401 - any object
    kind = type(obj)
    if kind not in wanted:
        return obj
    if id(obj) in seen:
        return seen[id(obj)][1]
    seen[id(obj)] = (obj, obj)  # keeps it alive, so that its id is not reused
    made = obj
    if kind not in _CONTAINERS:
        made = _writable_array(obj)
    elif not wanted.isdisjoint(map(type, items := list(obj.values()) if kind is dict else obj)):
        new = [_writable(item, wanted, seen) for item in items]
        if kind is dict:
            obj.update(zip(list(obj), new, strict=True))
        elif kind is list:
            obj[:] = new
        elif any(map(operator.is_not, new, items)):
            made = tuple(new)
    seen[id(obj)] = (obj, made)
    return made


def _writable_array(array: Any) -> object:  # noqa: ANN401 - of numpy
    if array.flags.writeable or type(array.base) is Detached:
        return array
    base = array.base
    if type(base) is type(array) and base.flags.writeable:  # see `with_fixed_arrays`
        is_whole = base.shape == array.shape and base.strides == array.strides
        if is_whole and base.dtype == array.dtype:
            return base
    return array.copy("K")
