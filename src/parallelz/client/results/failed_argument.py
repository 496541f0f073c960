"""The error of a task that never ran, because a result among its arguments failed.

It is the error of that result, so that the cause is seen, and also an `ImpossibleDependency`,
as for any other task that waits for a failed one.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable
from typing import Any, cast

from parallelz.errors import ImpossibleDependency


def make_impossible(error: Exception) -> Exception:
    """Make an error an `ImpossibleDependency` too, if its class allows that; return it."""
    if not isinstance(error, ImpossibleDependency):
        with contextlib.suppress(Exception):  # the user's class is final, or its own code fails
            error.__class__ = _derive(cast("type", type(error)))
    return error


@functools.lru_cache(maxsize=256)
def _derive(original: type) -> type:
    def reduce(error: Exception) -> tuple[Any, ...]:
        make, args, *state = cast("Any", original).__reduce__(error)
        return (_rebuild, (original if make is type(error) else make, args), *state)

    namespace = {"__module__": original.__module__, "__slots__": (), "__reduce__": reduce}
    return type(original.__name__, (original, ImpossibleDependency), namespace)


def _rebuild(make: Callable[..., Exception], args: tuple[object, ...]) -> Exception:
    return make_impossible(make(*args))
