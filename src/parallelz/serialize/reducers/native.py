"""Sizes of C's types, and numbers of errors and signals, which differ between systems."""

from __future__ import annotations

import builtins
import copyreg
import errno
import functools
import operator
import signal
import struct
import sys
from collections.abc import Callable, Hashable
from typing import Any, TypeGuard, cast

from parallelz.errors import SerializationError
from parallelz.serialize.reducers.errors import reduce_error
from parallelz.serialize.reducers.shared import is_handle, reduce_handle

OS_ERRORS = [
    each
    for each in vars(builtins).values()
    if isinstance(each, type) and issubclass(each, OSError)
]
"""The classes whose `errno` is a number of the system. Those of libraries have other codes."""

_hooks_of = operator.attrgetter("__reduce__", "__reduce_ex__", "__setstate__")

_OUTSIDE_ARGS = (
    "strerror",
    "winerror",
    "filename",
    "filename2",
    "characters_written",
    "__traceback__",
    "__context__",
    "__cause__",
    "__suppress_context__",  # last, because a cause sets it
)


def code_of_size(code: str, itemsize: int | None) -> str:
    """Return the `struct` code for integers of the same size as the sender's type `code`.

    A ``long`` has 4 bytes on Windows and 8 elsewhere. `itemsize` is the sender's size, or None
    in pickles of earlier releases.
    """
    kind = code.removeprefix("@")
    if kind not in ("l", "L") or itemsize in (None, struct.calcsize(kind)):
        return code
    signed = "i" if itemsize == struct.calcsize("i") else "q"
    return signed if kind == "l" else signed.upper()


def reduce_long(number: Any) -> object:  # noqa: ANN401 - of ctypes
    """Return how to make a `c_long` or `c_ulong` with the same size on any system.

    pickle would copy its bytes into the receiver's ``long``.
    """
    if is_handle(number):
        return reduce_handle(number)
    name = f"c_{'int' if number._type_ == 'l' else 'uint'}{8 * struct.calcsize('l')}"
    return _c_integer, (name, number.value, vars(number))


def _c_integer(name: str, value: int, attributes: dict[str, object]) -> object:
    import ctypes  # slow, and rarely needed

    number = getattr(ctypes, name)(value)
    vars(number).update(attributes)
    return number


def structure_types() -> list[type]:
    """Return the structures and unions of `ctypes` that can be pickled by name.

    pickle's dispatch table needs each exact type.
    """
    ctypes: Any = sys.modules.get("ctypes")
    if not hasattr(ctypes, "Structure"):
        return []
    kinds = [ctypes.Structure, ctypes.Union]
    for kind in kinds:
        kinds += kind.__subclasses__()
    named = [kind for kind in kinds if "<locals>" not in kind.__qualname__]
    return [kind for kind in named if issubclass(type(kind), Hashable)]


def reduce_structure(structure: object) -> object:
    """Return a reduce value for a `ctypes` structure, which checks the receiver's layout.

    A structure is pickled as raw bytes, but fields such as `c_long` differ in size between
    systems.
    """
    if is_handle(structure):
        return reduce_handle(structure)
    reduced: Any = structure.__reduce_ex__(5)
    if _hooks_of(type(structure)) != _hooks_of(sys.modules["ctypes"].Structure):
        return reduced  # it is not simply copied as bytes
    make, (kind, state) = reduced
    return _structure, (make, kind, state, _layout_of(kind))


def _structure(
    make: Callable[..., object], kind: type, state: object, layout: object
) -> object:
    if layout != _layout_of(kind):
        raise SerializationError(
            f"the fields of {kind.__qualname__} have other sizes or offsets here than where it"
            " was pickled. Between systems, use types of fixed size: c_int32 instead of c_long"
        )
    return make(kind, state)


@functools.lru_cache(maxsize=256)
def _layout_of(kind: Any) -> tuple[object, ...]:  # noqa: ANN401 - a type of ctypes
    """Return the size of a `ctypes` type, with the offsets and layouts of its parts."""
    import ctypes  # slow, and rarely needed

    if issubclass(kind, ctypes.Array):
        return ctypes.sizeof(kind), _layout_of(kind._type_)
    fields = [
        (getattr(vars(base)[name], "offset", None), _layout_of(part))
        for base in kind.__mro__
        if issubclass(base, ctypes.Structure | ctypes.Union)
        for name, part, *_ in vars(base).get("_fields_", ())
        if name in vars(base)  # the list may have been extended for a later class
    ]
    return ctypes.sizeof(kind), *fields


class NamedErrno(int):
    """The number of an error, which is unpickled as the receiver's number of the same name."""

    __slots__ = ()

    def __reduce__(self) -> tuple[object, ...]:
        return error_number, (errno.errorcode[self], int(self))


def is_errno(number: object) -> TypeGuard[int]:
    """Return whether a value is an int that this system knows as an `errno` code."""
    return type(number) is int and number in errno.errorcode


def reduce_os_error(error: OSError) -> object:
    """Return a reduce value for a built-in OSError, with its `errno` sent by name.

    A reducer that is registered with `copyreg` still applies. Importing dask registers one,
    which also sends the traceback.
    """
    registered = copyreg.dispatch_table.get(type(error))
    kind, args, *state = cast("tuple[Any, ...]", error.__reduce__())
    if registered is None:
        return kind, _with_named_errno(args), *state
    if not is_errno(error.errno):
        return registered(error)
    copy = kind()
    copy.errno, copy.args = NamedErrno(error.errno), _with_named_errno(error.args)
    if state:  # `vars` would give the error a dictionary, and so another key in the cache
        copy.__dict__ = state[0]
    for name in _OUTSIDE_ARGS:
        if (value := getattr(error, name, None)) is not None:
            setattr(copy, name, value)
    return registered(copy)


def _with_named_errno(args: tuple[object, ...]) -> tuple[object, ...]:
    if len(args) >= 2 and is_errno(number := args[0]):
        return NamedErrno(number), *args[1:]
    return args


def error_number(name: str, senders: int) -> int:
    """Return this system's errno for a name like "ENOENT".

    If this system lacks the name, return `senders`, the number that the sender had.
    """
    return getattr(errno, name, senders)


def reduce_signal(number: signal.Signals) -> tuple[object, ...]:
    """Return a reduce value that pickles a signal by its name instead of its number."""
    return getattr, (signal.Signals, number.name)


NATIVE_REDUCERS = (reduce_error, reduce_long, reduce_os_error, reduce_signal, reduce_structure)
"""The keys of the cache are made without these."""
