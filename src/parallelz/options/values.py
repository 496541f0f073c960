"""Converts the values of options and arguments, and suggests names for misspelt ones.

Numbers may be strings, as on a command line, or numpy numbers.
"""

from __future__ import annotations

import math
import operator
import os
import re
import signal
from collections.abc import Callable, Collection, Mapping
from functools import wraps
from types import FunctionType
from typing import Any, SupportsFloat, SupportsIndex, cast

from parallelz.errors import ClusterError
from parallelz.system.signals.signal_names import NUMBERS, POSIX_NAMES, name_of

_SIZE = re.compile(r"(\d+(?:\.\d+)?)\s*(?:([kMGT])(i?))?B?", re.IGNORECASE)
_PREFIXES = "kMGT"
_SECONDS_MAX = 1e9  # 31 years; much longer timeouts overflow in the system's calls
_FLAGS = {
    **dict.fromkeys(("true", "yes", "on", "1"), True),
    **dict.fromkeys(("false", "no", "off", "0"), False),
}


Countable = str | SupportsIndex
Measurable = str | SupportsFloat | SupportsIndex

_WORKER_COUNTS = ("n_workers", "max_workers", "num_workers", "processes", "n_jobs", "num_cpus")
"""What other libraries call the number of engines."""


def nearest(name: str, known: Collection[str]) -> str:
    """Return the end of a message about a misspelt `name`, such as "did you mean ssh?"."""
    import difflib  # imported here, because only mistakes need it

    by_lower = {each.lower(): each for each in known}
    near = difflib.get_close_matches(name.lower(), by_lower, n=1)
    return f"did you mean {by_lower[near[0]]}?" if near else f"there are {', '.join(known)}"


def suggesting_with[**P, T](
    advise: Callable[[str], str],
) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Return a decorator that adds a hint to a function's TypeError for an unknown keyword.

    ``advise(keyword)`` returns the hint, such as today's name for a renamed argument. If it
    returns "", the hint names the most similar parameter.
    """
    return lambda function: suggesting(function, advise)


def suggesting[**P, T](
    function: Callable[P, T], advise: Callable[[str], str] = lambda name: ""
) -> Callable[P, T]:
    """Wrap `function`, so that an unknown keyword raises a TypeError with a hint.

    ``advise(keyword)`` may return a better hint, or "".
    """
    code = cast("FunctionType", function).__code__
    known = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]

    @wraps(function)
    def checked(*args: P.args, **keywords: P.kwargs) -> T:
        for name in keywords:
            if name not in known:
                called = function.__qualname__.removesuffix(".__init__")
                hint = advise(name) or nearest(name, [each for each in known if each != "self"])
                if name in _WORKER_COUNTS:
                    hint = "to choose the number of engines, give n, as in Cluster(n=...)"
                raise TypeError(f"{called}() has no argument {name!r}: {hint}")
        return function(*args, **keywords)

    return checked


def is_bool(value: object) -> bool:
    """Return whether a value is a bool of Python or of numpy, without importing numpy."""
    return type(value).__name__ in ("bool", "bool_")


def integer_of(value: object) -> int | None:
    """Return a value as an integer, including numpy integers, or None if it is not one.

    A bool is not accepted, because it usually means that arguments were mixed up.
    """
    if is_bool(value):  # older versions of numpy index with theirs
        return None
    try:
        return operator.index(value)  # type: ignore[arg-type]
    except TypeError:  # an array has __index__ but may raise this
        return None


def signal_name(value: str | SupportsIndex) -> str:
    """Return the name, such as "SIGUSR1", of a signal that is given by name or number.

    A signal without a name gives its number as a string.
    """
    if isinstance(value, str) and (value in NUMBERS or value in POSIX_NAMES):
        return value
    number = integer_of(value)
    if number is None or not _is_signal(number):
        raise ValueError(f"there is no signal {value!r}; give one such as signal.SIGUSR1")
    return name_of(number) or str(number)


def signal_number(name: str) -> int:
    """Return this system's number for a signal's name, such as "SIGUSR1", or for its digits.

    Return 0 if this system lacks the signal; sending 0 to a process has no effect.

    Messages carry the name, because the numbers differ between operating systems.
    """
    number = int(name) if name.isdecimal() else int(NUMBERS.get(name, 0))
    return number if _is_signal(number) else 0


def _is_signal(number: int) -> bool:
    return number in signal.valid_signals() or number in NUMBERS.values()


def named[T](name: str, convert: Callable[[Any], T], given: object) -> T:
    """Return ``convert(given)``, and put the argument's `name` in front of a ClusterError."""
    try:
        return convert(given)
    except ClusterError as error:
        raise ClusterError(f"{name}: {error}") from None


def to_count(value: Countable) -> int:
    """Return the user's value for an option as an int of 1 or more, or raise ClusterError."""
    return _whole(value, 1, "a whole number, 1 or more")


def to_count_or_0(value: Countable) -> int:
    """Return the user's value for an option as an int of 0 or more, or raise ClusterError."""
    return _whole(value, 0, "a whole number, 0 or more")


def to_port(value: Countable) -> int:
    """Return the user's value for a TCP port to listen on as an int, or raise ClusterError."""
    return _whole(value, 0, "a port: 1 to 65535, or 0 for one that is free", most=65535)


def to_seconds(value: Measurable) -> float:
    """Return the user's value as a finite number of seconds above 0, or raise ClusterError."""
    number = _number(value)
    if not 0 < number < math.inf:
        raise ClusterError(f"must be a number more than 0, not {value!r}")
    return min(number, _SECONDS_MAX)


def to_grace(value: Measurable) -> float:
    """Return the user's value as seconds, finite and 0 or more, or raise ClusterError."""
    number = _number(value)
    if not 0 <= number < math.inf:
        raise ClusterError(f"must be a number from 0 on, not {value!r}")
    return number


def to_period(value: Measurable) -> float:
    """Return the user's value as seconds from 0.001 to a million, or raise ClusterError."""
    number = _number(value)
    if not 0.001 <= number <= 1e6:
        raise ClusterError(f"must be 0.001 to 1000000 seconds, not {value!r}")
    return number


def to_gpu_share(value: Measurable) -> float:
    """Return the user's value as a number of GPUs, or raise ClusterError.

    A fraction is for engines that share one GPU.
    """
    number = _number(value)
    if not (0.01 <= number < 1 or (number >= 0 and number.is_integer())):
        raise ClusterError(
            f"must be a whole number, or a fraction from 0.01 to 1 such as 0.5, not {value!r}"
        )
    return number


def to_flag(value: object) -> bool:
    """Return the user's value for an on/off option as a bool, or raise ClusterError.

    A plain ``bool("no")`` would be True.
    """
    flag = _FLAGS.get(str(value).strip().lower())
    if flag is None:
        raise ClusterError(f"must be True or False, not {value!r}")
    return flag


def to_text(value: object) -> str:
    """Return the user's value for a text option as a plain `str`, or raise ClusterError.

    Null characters are refused, because the value may become part of a command line or a file
    name, which cannot contain them.
    """
    if not isinstance(value, str) or "\0" in value:
        raise ClusterError(f"must be a string without null characters, not {value!r}")
    return str.__str__(value)


def to_path(value: str | os.PathLike[str]) -> str:
    """Return the user's string or path object as a plain string, or raise ClusterError.

    Options that name a file need this, because they are passed to other processes as JSON. The
    file need not exist here, because it may be on another host.
    """
    if not isinstance(value, str | os.PathLike):
        raise ClusterError(f"must be a path, not {value!r}")
    return to_text(os.fspath(value))


def to_mapping(value: object) -> Mapping[str, Any]:
    """Return `value` if it is a mapping with string keys, or else raise ClusterError."""
    if not isinstance(value, Mapping) or not all(isinstance(name, str) for name in value):
        raise ClusterError(f"must be a dict of names and values, not {value!r}")
    return value


def to_size(size: int | str) -> int:
    """Return the bytes in a user's size option, given as a number or with a unit.

    ``"500MB"`` is 500 * 1000**2, and ``"2GiB"`` is 2 * 1024**3. Raise ClusterError if it is
    malformed or less than 1 byte.
    """
    found = _SIZE.fullmatch(str(size).strip())
    count = 0
    if found is not None:
        number, prefix, binary = found.groups(default="")
        power = _PREFIXES.lower().index(prefix.lower()) + 1 if prefix else 0
        count = int(float(number) * (1024 if binary else 1000) ** power)
    if count < 1:
        raise ClusterError(
            f"{size!r} is not a size of memory: give bytes, or a number with a unit,"
            " such as 500MB, 2GB or 2GiB"
        )
    return count


def to_process_size(size: int | str) -> int:
    """Return the bytes in a process's memory size, such as ``"2GB"``, or raise ClusterError.

    Less than 1 MB is refused, because no process fits, and the user has probably left out the
    unit.
    """
    if (count := to_size(size)) < 10**6:
        raise ClusterError(
            f"no process fits into {count:,} bytes: give a unit, as in 500MB, 2GB or 2GiB"
        )
    return count


def to_allowance(size: int | str) -> int:
    """Return the bytes in a size such as ``"500MB"``, or raise ClusterError; 0 is allowed."""
    return 0 if str(size).strip() == "0" else to_size(size)


def size_text(count: int) -> str:
    """Format a number of bytes for users.

    >>> size_text(2_147_483_648), size_text(999_900_000)
    ('2.15 GB', '1 GB')
    """
    count = round(count, 3 - len(str(count)))
    power = min(len(str(count)) - 1, 12) // 3
    return f"{count / 1000**power:g} {('', *_PREFIXES)[power]}B"


def _whole(value: Countable, least: int, expected: str, *, most: float = math.inf) -> int:
    try:
        number = int(value) if isinstance(value, str) else integer_of(value)
    except ValueError:
        number = None
    if number is None or not least <= number <= most:
        raise ClusterError(f"must be {expected}, not {value!r}")
    return number


def _number(value: Measurable) -> float:
    try:
        return math.nan if isinstance(value, bool) else float(value)
    except TypeError, ValueError:
        return math.nan


LABEL_LENGTH_MAX = 256  # of the labels of engines, and the names of their resources

LABELS_COUNT_MAX = 256


def check_labels(names: Collection[object]) -> None:
    """Raise ClusterError if there are too many labels or resources, or too long a name."""
    if len(names) > LABELS_COUNT_MAX:
        raise ClusterError(
            f"{len(names):,} names are too many; the limit is {LABELS_COUNT_MAX}"
        )
    for name in names:
        if isinstance(name, str) and len(name) > LABEL_LENGTH_MAX:
            raise ClusterError(
                f"the name {name[:20]!r}... has {len(name):,} characters; the limit is"
                f" {LABEL_LENGTH_MAX}"
            )
