"""Checks the options of tasks when they are set.

Each function returns the converted value, or raises TypeError or ValueError if it is invalid.
"""

from __future__ import annotations

import contextlib
import math
import numbers
from collections.abc import Collection, Iterable, Mapping
from types import MappingProxyType
from typing import cast

from parallelz.errors import ClusterError
from parallelz.options.values import check_labels, integer_of, to_size
from parallelz.protocol.safe_strings import brief_repr, plain
from parallelz.store.tags import (
    COUNT_MAX,
    INT_MAX,
    TAG_LENGTH_MAX,
    TagValue,
    is_name,
    is_plain,
    is_value,
)
from parallelz.system.warn_user import warn_user

LABEL_LENGTH_MAX = 10_000

_MEMORY_LIKELY_MIN = 1_000_000  # smaller numbers were probably meant as MB or GB
_INTEGER_MAX = 2**63


def checked_flag(name: str, value: object) -> bool:
    """Return True or False."""
    if not isinstance(value, bool):
        raise TypeError(f"{name} must be True or False, not {brief_repr(value)}")
    return value


def checked_count(name: str, value: object) -> int:
    """Return an integer of at least 0."""
    count = integer_of(value)
    if count is None or not 0 <= count < _INTEGER_MAX:
        raise _wrong(name, "an int, 0 or more", value)
    return count


def checked_count_or_none(name: str, value: object) -> int | None:
    """Return an integer of at least 1, or None."""
    count = integer_of(value)
    if value is not None and (count is None or not 0 < count < _INTEGER_MAX):
        raise _wrong(name, "an int, 1 or more, or None", value)
    return count


def checked_size_or_none(name: str, value: object) -> int | str | None:
    """Return a number of bytes, a string such as "30GB", or None."""
    wanted = "a number of bytes, a size such as '30GB', or None"
    if value is None:
        return None
    if not (isinstance(value, str) or _is_number(value)):
        raise _wrong(name, wanted, value)
    size = value if isinstance(value, str) else math.ceil(cast("float", value))
    with contextlib.suppress(ClusterError, OverflowError):
        if (count := to_size(size)) < _INTEGER_MAX:
            if count < _MEMORY_LIKELY_MIN:
                warn_user(
                    f"{name}={value!r} reserves only {count} bytes. Add a unit, as in '30GB'"
                )
            return size
    raise ValueError(f"{name} must be {wanted}, not {brief_repr(value)}")


def checked_integer(name: str, value: object) -> int:
    """Return an integer."""
    integer = integer_of(value)
    if integer is None or not -_INTEGER_MAX < integer < _INTEGER_MAX:
        raise _wrong(name, "an int", value)
    return integer


def checked_seconds(name: str, value: object) -> float:
    """Return a number of seconds."""
    if not _is_number(value):
        raise _wrong(name, "a number of seconds, 0 or more", value)
    return float(value)  # type: ignore[arg-type]


def checked_seconds_or_none(name: str, value: object) -> float | None:
    """Return a number of seconds, or None, which means never."""
    if value is None:
        return None
    if not _is_number(value):
        raise _wrong(name, "a number of seconds, or None or 0 for never", value)
    return float(value)  # type: ignore[arg-type]


def checked_labels(name: str, value: object) -> tuple[str, ...]:
    """Return a tuple of labels; a str is one label."""
    if isinstance(value, str):
        value = [value]
    labels = tuple(value) if isinstance(value, Iterable) else (None,)
    _check_size(name, labels)
    if not all(isinstance(label, str) and label and is_plain(label) for label in labels):
        raise _wrong(name, "a label or a collection of labels, which are str", value)
    return tuple(str.__str__(label) for label in labels)


def checked_resources(name: str, value: object) -> Mapping[str, float]:
    """Return an immutable dictionary of resources."""
    _check_size(name, value.keys() if isinstance(value, Mapping) else ())
    if not isinstance(value, Mapping) or not all(
        isinstance(key, str) and key and is_plain(key) and _is_number(amount)
        for key, amount in value.items()
    ):
        raise _wrong(name, "a dict of numbers, 0 or more, such as {'gpu': 1}", value)
    amounts = {str.__str__(key): float(amount) for key, amount in value.items()}
    return MappingProxyType(amounts)


def checked_label(name: str, value: object) -> str:
    """Return a string; None becomes ""."""
    if value is None:
        return ""
    if isinstance(value, str) and len(value) > LABEL_LENGTH_MAX:
        raise ValueError(
            f"{name} has {len(value):,} characters; the limit is {LABEL_LENGTH_MAX:,}"
        )
    if not isinstance(value, str) or not is_plain(value):
        raise _wrong(name, "a str", value)
    return str.__str__(value)


def checked_tags(name: str, value: object) -> Mapping[str, TagValue]:
    """Return an immutable dictionary of strings and numbers."""
    if not isinstance(value, Mapping) or not all(map(is_name, value)):
        raise _wrong(name, "a dict, by names of letters, digits, - and _", value)
    if len(value) > COUNT_MAX:
        raise ValueError(f"a task has at most {COUNT_MAX} tags, not {len(value)}")
    tags = {
        str.__str__(name): plain(tag) if _is_text_or_number(tag) else tag
        for name, tag in value.items()
    }
    for name, tag in tags.items():
        if not is_value(tag):
            wanted = (
                f"a text of at most {TAG_LENGTH_MAX} characters, a finite number or a whole"
                f" one up to {INT_MAX}"
            )
            raise ValueError(f"tag {name!r} must be {wanted}, not {brief_repr(tag)}")
    return MappingProxyType(cast("dict[str, TagValue]", tags))


def _check_size(name: str, labels: Collection[object]) -> None:
    try:
        check_labels(labels)
    except ClusterError as error:
        raise ValueError(f"{name}: {error}") from None


def _is_text_or_number(value: object) -> bool:
    return isinstance(value, str | numbers.Real) and not isinstance(value, bool)


def _is_number(value: object) -> bool:
    return (
        isinstance(value, numbers.Real)
        and not isinstance(value, bool)
        and 0 <= float(value) < math.inf
    )


def _wrong(name: str, wanted: str, value: object) -> Exception:
    is_near = isinstance(value, numbers.Real | Mapping) or integer_of(value) is not None
    kind = ValueError if is_near else TypeError
    return kind(f"{name} must be {wanted}, not {brief_repr(value)}")
