"""Describes pickled values without running any of their code.

A pickle names functions to call while it is loaded, so loading an untrusted one runs untrusted
code. Here every name in a pickle becomes a `Thing`, which only records how it was called.
Numbers, strings and containers look as usual, other objects show their class and fields, and
none of the user's modules is imported.
"""

from __future__ import annotations

import contextlib
import datetime
import decimal
import io
import pickle
import struct
from collections.abc import Buffer, Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from parallelz.safe_strings import without_middle
from parallelz.serialize.inputs import take
from parallelz.serialize.payload import ACTOR, CHUNK, JOINT, PLAIN, SEEDED, pickle_in
from parallelz.serialize.preview_arrays import item_of_array
from parallelz.serialize.writable_arrays import WRITABLE

ITEMS_COUNT_MAX = 20  # of each container
TEXT_LENGTH_MAX = 500  # of each string
LENGTH_MAX = 4000  # of a description
LINE_LENGTH_MAX = 200  # of one argument, or one value of a cell, in a list of tasks
FIELDS_COUNT_MAX = 100  # of a dict in such a list, because the last axis of a cell varies most
DEPTH_MAX = 6

Pickled = tuple[bytes, Sequence[bytes]]
"""The data and the frames of a payload."""

ReadFunction = Callable[[], Pickled | None]
"""Returns a task's pickled function, which brings the script's classes for its arguments."""

_ERRORS = (
    *(pickle.UnpicklingError, struct.error, EOFError, RecursionError, MemoryError),
    *(ValueError, TypeError, AttributeError, LookupError, ArithmeticError),
)

_ARRAYS = ("_make_array", "_make_writable_numpy_array")
_KINDS = {  # objects whose content is not shown, by the names that make them
    "_make_series": "Series",
    "_make_dataframe": "DataFrame",
    "SharedValue": "a value that several items share",
    **dict.fromkeys(
        ["_make_function", "_make_skeleton_class", "_builtin_type"], "function or class"
    ),
}

_PLAIN = {  # harmless, whatever their arguments are
    ("builtins", "complex"): complex,
    ("builtins", "range"): range,
    ("builtins", "slice"): slice,
    ("datetime", "date"): datetime.date,
    ("datetime", "datetime"): datetime.datetime,
    ("datetime", "time"): datetime.time,
    ("datetime", "timedelta"): datetime.timedelta,
    ("datetime", "timezone"): datetime.timezone,
    ("decimal", "Decimal"): decimal.Decimal,
}


class Thing:
    """A harmless placeholder for a function, a class or an object in a pickle.

    Attributes
    ----------
    name
        Name of the function or class.
    members
        The values of an enumeration by their names, if the pickle has them.
    given
        The arguments of the call that created the object.
    state
        What was to be filled in afterwards, such as its attributes.
    """

    name = ""
    members: Mapping[str, object] = {}
    state: object = None
    given: tuple[object, ...]

    def __new__(cls, *args: object, **kwargs: object) -> Thing:
        made = object.__new__(cls)
        made.given = args
        return made

    def __init__(self, *args: object, **kwargs: object) -> None:
        """Do nothing, so that previewing a pickle runs none of the real object's code.

        This method also serves as `__setitem__`, `append`, `extend` and `add`,
        with which pickle fills an object. `__new__` has recorded the arguments already.
        """

    def __call__(self, *args: object, **kwargs: object) -> Thing:
        """Return another placeholder of the same name, which records these arguments."""
        return type(self)(*args)

    def __setstate__(self, state: object) -> None:
        self.state = state

    __setitem__ = append = extend = add = __init__


class _Reader(pickle.Unpickler):
    def __init__(
        self, pickled: Pickled, inputs: Sequence[str] = (), function: ReadFunction | None = None
    ) -> None:
        stream, buffers = pickle_in(*pickled)
        super().__init__(io.BytesIO(stream), buffers=buffers)
        self._inputs, self._function = inputs, function
        self._brought: dict[bytes, bytes] = {}  # the pickles of classes, by their digests
        self._things: dict[tuple[str, str], type] = {}

    def find_class(self, module: str, name: str) -> Any:  # noqa: ANN401 - as in pickle
        plain = _PLAIN.get((module, name))
        if plain is not None:
            return plain
        key = (module, name)
        if key == (take.__module__, take.__name__):
            return self._input
        own = _OWN.get((module.rpartition(".")[2], name))
        if own is not None and module.startswith("parallelz."):
            return getattr(self, own)
        if key not in self._things:
            self._things[key] = _class_named(name)
        return self._things[key]

    def _made_class(self, _id: str, make: object, made_of: Sequence[object]) -> type:
        is_enum = getattr(make, "name", "") == "_make_skeleton_enum"
        members = made_of[3] if is_enum and isinstance(made_of[3], dict) else {}
        return _class_named(made_of[1], members=members)

    def _bring(self, digest: bytes, data: bytes) -> None:
        self._brought[digest] = data

    def _class_of(self, _id: str, digest: bytes, data: bytes | None = None) -> object:
        if data is None and digest not in self._brought and self._function is not None:
            pickled, self._function = self._function(), None
            self._brought |= _classes_in(pickled)
        found = _read(data or self._brought.get(digest, b""), ())[0]
        return found if isinstance(found, type) else _class_named("object")

    def _name_function(self, function: object, state: Sequence[object]) -> None:
        if isinstance(function, Thing):
            function.name, function.given = f"function {state[0]}", ()

    def _input(self, first: int, count: int, _: object) -> Thing:
        thing, task_ids = Thing(), self._inputs[first : first + count]
        named = ", ".join(task_ids[:ITEMS_COUNT_MAX]) or "another task"
        more = f" and {count - ITEMS_COUNT_MAX:,} more" if count > ITEMS_COUNT_MAX else ""
        thing.name = f"result of {named}{more}"
        return thing

    def persistent_load(self, pid: object) -> Thing:
        return Thing(pid)


# How functions and classes of the script are pickled, and what stands in for that here.
_OWN = {
    ("class_states", "_make"): "_made_class",
    ("class_cache", "bring"): "_bring",
    ("payload", "_class_of"): "_class_of",
    ("pickler", "_set_function"): "_name_function",
}


def _class_named(name: object, **more: object) -> type:
    return type(
        "Thing", (Thing,), {"name": name if isinstance(name, str) else "object", **more}
    )


def _classes_in(function: Pickled | None) -> dict[bytes, bytes]:
    """Return the pickled classes that a function brings in one of its wrappers."""
    while function is not None:
        match _read(*function)[0]:
            case Thing(name="_WithClasses", given=(list(classes), *_)):
                return dict(classes)
            case Thing(given=(*_, bytes(data), list(frames))):
                function = data, frames
            case _:
                break
    return {}


def describe_value(data: bytes, frames: Sequence[bytes] = ()) -> str:
    """Return a short text that shows a pickled value, without running any of its code.

    If it cannot be read, the text says so.
    """
    value, trouble = _read(data, frames)
    return trouble or _clipped(_text(value, DEPTH_MAX), LENGTH_MAX)


def describe_call(
    data: bytes,
    frames: Sequence[bytes] = (),
    inputs: Sequence[str] = (),
    function: ReadFunction | None = None,
) -> list[tuple[str, str]]:
    """Return the names and descriptions of a task's arguments.

    The name of a positional argument is "". An argument of a map with several items per task is
    the list of its items. `inputs` are the ids of the tasks whose results are arguments.
    """
    arguments, trouble = _arguments_in(*_read(data, frames, inputs, function))
    each = max(LENGTH_MAX // max(len(arguments), 1), 100)
    shown = [(name, _clipped(_text(value, DEPTH_MAX), each)) for name, value in arguments]
    return [("", trouble)] if trouble else shown[:ITEMS_COUNT_MAX]


def describe_items(
    data: bytes,
    frames: Sequence[bytes],
    offsets: Iterable[int | None],
    function: ReadFunction | None = None,
) -> list[str]:
    """Return a line with the arguments of each of these items of a chunk; None: of the task.

    It is "" if they cannot be shown.
    """
    arguments, _ = _arguments_in(*_read(data, frames, (), function))
    lines = []
    for offset in offsets:
        own = [each for each in arguments if each[0] != "<stream>"]
        if offset is not None:
            own = [("", _item(value, offset)) for name, value in own if name == "items"]
        texts = (f"{name}{'=' * bool(name)}{_argument_text(value)}" for name, value in own)
        lines.append(_clipped(", ".join(texts), LENGTH_MAX))
    return lines


def _argument_text(value: object) -> str:
    """Shorten each value of a dict by itself, so that none hides those after it."""
    if not isinstance(value, dict) or len(value) > FIELDS_COUNT_MAX:
        return without_middle(_text(value, DEPTH_MAX), LINE_LENGTH_MAX)
    length_max = min(LINE_LENGTH_MAX, LENGTH_MAX // (2 * len(value) + 1))
    fields = (
        ": ".join(without_middle(_text(each, DEPTH_MAX - 1), length_max) for each in pair)
        for pair in value.items()
    )
    return f"{{{', '.join(fields)}}}"


def traceback_of_item(data: bytes, frames: Sequence[bytes], offset: int) -> str:
    """Return the traceback of an error among the results of a chunk, or "" if none is there."""
    match _item(_read(data, frames)[0], offset):
        case Thing(name="FailedItem", given=(Thing(given=(_, _, str(traceback), *_)), _)):
            return traceback
        case _:
            return ""


def _item(column: object, offset: int) -> object:
    with contextlib.suppress(*_ERRORS):
        match column:
            case list() | tuple() | range():
                return column[offset]
            case Thing(name=name, given=(Buffer() as memory, dtype, tuple(shape), str(order))):
                if name in _ARRAYS:
                    return item_of_array(memory, _name_of_dtype(dtype), shape, order, offset)
            case _:
                pass
    return _class_named(f"item {offset} of {_text(column, 1)}")


def _name_of_dtype(dtype: object) -> str:
    match dtype:
        case Thing(given=(str(kind), *_), state=(_, str(byte_order), *_)):
            return byte_order + kind
        case _:
            return str(dtype)


def _arguments_in(value: object, trouble: str) -> tuple[list[tuple[str, object]], str]:
    """Return the names and values of the arguments in a call, or else why there are none."""
    match value:
        case (int(kind), (*call, _), _) if kind == JOINT:
            value = call
    match value:
        case (int(kind), tuple(args), dict(kwargs)) if not trouble:
            kwargs.pop(WRITABLE, None)
            if kind == ACTOR:  # without the actor and its method
                kind, args = PLAIN, args[2:]
            if kind & SEEDED and len(args) > 1:
                kind, args, kwargs["<stream>"] = kind ^ SEEDED, args[:-2], args[-2]
            names = [*("items" if kind >= CHUNK else "" for _ in args), *map(str, kwargs)]
            return [*zip(names, [*args, *kwargs.values()], strict=True)], ""
    return [], trouble or "it is not in the usual form"


def chunk_length(data: bytes, frames: Sequence[bytes] = ()) -> int | None:
    """Return how many items of a map a task has; None if its arguments do not show that."""
    match _read(data, frames)[0]:
        case (int(kind), tuple(), dict()) if kind & ~(SEEDED | ACTOR) < CHUNK:
            return 1
        case (int(), (list() | tuple() | range() as items, *_), dict()):
            return len(items)
        case (
            int(),
            (Thing(name="_make_array", given=(_, _, (int(length), *_), *_)), *_),
            dict(),
        ):
            return length
        case _:
            return None


def _read(
    data: bytes,
    frames: Sequence[bytes],
    inputs: Sequence[str] = (),
    function: ReadFunction | None = None,
) -> tuple[object, str]:
    try:
        return _Reader((data, frames), inputs, function).load(), ""
    except _ERRORS as error:
        return None, f"<cannot be shown: {type(error).__name__}>"


# -- as text ------------------------------------------------------------------------------


def _text(value: object, depth: int) -> str:
    match value:
        case str():
            return repr(_clipped(value, TEXT_LENGTH_MAX))
        case bytes() | bytearray() | memoryview():
            return f"<{len(value):,} bytes>" if len(value) > 40 else repr(bytes(value))
        case type() if issubclass(value, Thing):
            return str(value.name)
        case Thing():
            return _thing_text(value, depth)
        case dict() | list() | tuple() | set() | frozenset():
            return _container_text(value, depth)
        case int() if value.bit_length() > 1000:
            return f"<a number of {value.bit_length():,} bits>"
    return _clipped(repr(value), TEXT_LENGTH_MAX)


def _thing_text(thing: Thing, depth: int) -> str:
    match thing.name, thing.given:
        case name, (_, dtype, tuple(shape), *_) if name in _ARRAYS:
            kind = dtype.given[0] if isinstance(dtype, Thing) and dtype.given else dtype
            return f"<array of {str(kind).lstrip('<|')}, shape {shape}>"
        case name, (value,) if member := _member_with(thing.members, value):
            return f"{name}.{member}"
        case "FailedItem", (Thing(given=(str(error), str(message), *_)), _):
            return f"<{_clipped(f'{error}: {message}', LINE_LENGTH_MAX)}>"
        case name, _ if name in _KINDS:
            return f"<{_KINDS[name]}>"
        case (("_reconstruct" | "__newobj__" | "_reconstructor"), (type() as kind, *_)):
            return f"<{_text(kind, 0)}>"
        case name, given if given and depth:
            return f"{name}({', '.join(_some(given, depth))})"
        case name, _ if depth and (fields := _fields_in(thing.state)):
            return f"{name}({', '.join(_some(fields, depth, are_named=True))})"
        case name, _:
            return f"<{name}>"


def _member_with(members: Mapping[str, object], value: object) -> str:
    """Return the name of the member of an enumeration that has this value, or ""."""
    if not members or not isinstance(value, int | float | str | bytes):
        return ""
    return next((name for name, each in members.items() if each == value), "")


def _fields_in(state: object) -> dict[str, object]:
    """Return the public attributes in the state of an object, also those in its slots."""
    parts = state if isinstance(state, tuple) else (state,)
    pairs = (pair for part in parts if isinstance(part, dict) for pair in part.items())
    return {key: value for key, value in pairs if isinstance(key, str) and key[:1] != "_"}


def _container_text(value: Any, depth: int) -> str:  # noqa: ANN401 - a container
    left, right = "[]" if type(value) is list else "()" if type(value) is tuple else "{}"
    if not value:
        return f"{left}{right}" if type(value) in (dict, list, tuple) else "set()"
    if not depth:
        return f"{left}...{right}"
    comma = "," if type(value) is tuple and len(value) == 1 else ""
    return f"{left}{', '.join(_some(value, depth))}{comma}{right}"


def _some(items: Any, depth: int, *, are_named: bool = False) -> Iterator[str]:  # noqa: ANN401
    length = 0
    for number, item in enumerate(items):
        if number == ITEMS_COUNT_MAX or length > LENGTH_MAX:
            yield f"... {len(items) - number:,} more"
            return
        text = _text(item, depth - 1)
        if are_named:
            text = f"{_clipped(item, TEXT_LENGTH_MAX)}={_text(items[item], depth - 1)}"
        elif isinstance(items, Mapping):
            text = f"{text}: {_text(items[item], depth - 1)}"
        length += len(text)
        yield text


def _clipped(text: str, length_max: int) -> str:
    return text if len(text) <= length_max else f"{text[:length_max]}..."
