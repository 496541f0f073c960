"""Safe strings for users' objects, whose `str` and `repr` may fail or be endless."""

from __future__ import annotations

import numbers
import re
import reprlib
from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Any

TEXT_LENGTH_MAX = 100_000
"""Longest message or traceback in characters; the middle of a longer one is cut."""

_BRACKETS: dict[type, Sequence[str]] = {list: "[]", tuple: "()", set: "{}", dict: "{}"}
_BRIEF_LENGTH_MAX = 60
_ARGUMENT_LENGTH_MAX = 100
_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\ud800-\udfff]")
_VARYING = re.compile(r"0x[0-9a-fA-F]+|\b[0-9a-f]{16}-\d+|\d+(?:\.\d+)?(?:[eE][-+]?\d+)?")


def clip(text: str, length_max: int = TEXT_LENGTH_MAX) -> str:
    """Return a string, with a note in place of the middle if it is too long.

    `length_max` characters are kept, half from each end.
    """
    if len(text) <= length_max:
        return text
    half = length_max // 2
    return f"{text[:half]}\n... {len(text) - 2 * half} characters left out ...\n{text[-half:]}"


def text_of(error: BaseException) -> str:
    """Return the text of an exception, even if its `__str__` fails."""
    try:
        return str(error)
    except BaseException as failure:  # noqa: BLE001 - the user's own __str__
        return f"<its __str__ raised {type(failure).__name__}>"


def repr_of(value: object) -> str:
    """Return the repr of an object, or the name of its type if that fails.

    Use it to show a user's object in a message, so that a broken `__repr__` cannot hide the
    actual error or crash the engine.
    """
    try:
        return repr(value)
    except BaseException:  # noqa: BLE001 - the user's __repr__ may raise SystemExit
        return f"<{type(value).__name__}>"


def brief_repr(value: object) -> str:
    """Return an object's repr, cut after 60 characters, to quote it in an error message.

    If `__repr__` fails, the name of the type stands in for it.
    """
    text = "".join(islice(_repr_parts(value), _BRIEF_LENGTH_MAX + 1))
    return text if len(text) <= _BRIEF_LENGTH_MAX else f"{text[:_BRIEF_LENGTH_MAX]}..."


def _repr_parts(value: Any, *outer: int) -> Iterator[str]:  # noqa: ANN401 - of any type
    """Yield the start of a repr lazily, because that of a container may not fit in memory."""
    kind = type(value)
    if kind in (str, bytes, bytearray):
        yield repr(value[:_BRIEF_LENGTH_MAX])
    elif id(value) in outer:  # it contains itself
        yield "...".join(_BRACKETS[kind])
    elif kind in (list, tuple, set, dict) and value:
        outer += (id(value),)
        opening, closing = _BRACKETS[kind]
        for index, each in enumerate(value.items() if kind is dict else value):
            yield ", " if index else opening
            if kind is dict:
                yield from chain(_repr_parts(each[0]), [": "], _repr_parts(each[1], *outer))
            else:
                yield from _repr_parts(each, *outer)
        yield ",)" if kind is tuple and len(value) == 1 else closing
    else:
        yield repr_of(value)


class _ShortRepr(reprlib.Repr):
    """Keeps both ends of a long text, because paths and URLs differ at their ends."""

    def __init__(self) -> None:
        super().__init__()
        self.maxstring = self.maxother = _ARGUMENT_LENGTH_MAX
        self.maxlevel = 3

    def repr_bytes(self, value: bytes, level: int) -> str:
        return self.repr_instance(value[: 2 * _ARGUMENT_LENGTH_MAX], level)

    def repr_instance(self, value: object, level: int) -> str:
        text = repr_of(value)
        if "\n" in text:  # a table or an array
            shape = getattr(value, "shape", None)
            return f"<{type(value).__name__}{f' {shape}' if type(shape) is tuple else ''}>"
        return without_middle(text, _ARGUMENT_LENGTH_MAX)


def arguments_text(arguments: Sequence[object]) -> str:
    """Return a short line by which a user can recognise the arguments of a call.

    >>> arguments_text(["north.csv", [*range(100)]])
    "'north.csv', [0, 1, 2, 3, 4, 5, ...]"
    """
    try:
        text = ", ".join(map(_ShortRepr().repr, arguments))
    except Exception:  # noqa: BLE001 - the user's objects may fail in any way
        return ""
    return printable(without_middle(text, 3 * _ARGUMENT_LENGTH_MAX))


def without_middle(text: str, length_max: int) -> str:
    half = length_max // 2
    return text if len(text) <= length_max else f"{text[:half]}...{text[-half:]}"


def sendable_text(text: str) -> str:
    """Return a plain str without lone surrogates, which UTF-8 cannot encode.

    Messages are encoded as UTF-8, so a task that prints an undecodable file name, for example,
    would make its message fail. Such characters become backslash escapes.
    """
    text = str.__str__(text)  # a `__str__` may return a numpy string, which msgpack rejects
    if text.isascii():
        return text
    return text.encode("utf-8", "backslashreplace").decode()


def printable(text: str) -> str:
    r"""Escape control characters, which a terminal would obey. Tabs and newlines stay.

    >>> print(printable("\x1b[2Jname"))
    \x1b[2Jname
    """
    return _CONTROL.sub(lambda found: ascii(found[0])[1:-1], text)


def plain(value: object) -> str | int | float:
    """Convert a numpy number, an instance of a subclass of str, and the like to a plain value.

    The result is a built-in str, int or float. Messages can encode these exact types, but users
    often pass look-alikes, such as ``numpy.int64(3)``.

    Raises
    ------
    TypeError
        If `value` is neither a string nor a number.
    """
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, numbers.Integral):
        return int(value)
    if isinstance(value, numbers.Real):
        return float(value)
    raise TypeError(f"{brief_repr(value)} is neither a text nor a number")


def span_text(seconds: float) -> str:
    """Format a time span in a suitable unit.

    >>> span_text(0.25), span_text(300)
    ('250 ms', '5 min')
    """
    if seconds < 1:
        return f"{max(seconds, 0.0) * 1000:.0f} ms"
    if seconds < 120:
        return f"{seconds:.1f} s"
    if seconds < 7200:
        return f"{seconds / 60:.0f} min"
    return f"{seconds / 3600:.1f} h"


def counted(count: int, noun: str) -> str:
    """Return a number with a noun, such as ``1 engine`` or ``2 engines``."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def runtime_text(seconds: float) -> str:
    """Format how long a task ran, which is often less than a millisecond.

    >>> runtime_text(0.000_002), runtime_text(0.25)
    ('2 µs', '250 ms')
    """
    micros = round(max(seconds, 0.0) * 1e6)
    return f"{micros} µs" if micros < 1000 else span_text(seconds)


def without_numbers(text: str) -> str:
    """Return a string in which numbers, addresses and ids of tasks are ``#``.

    Strings that are then equal describe the same problem.
    """
    return _VARYING.sub("#", text)
