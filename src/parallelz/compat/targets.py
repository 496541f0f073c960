"""Accepts `targets` as a positional argument, where ipyparallel has it and we have `block`."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import wraps
from typing import Any

from parallelz.options.values import integer_of, is_bool
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import CorrectnessWarning


def targets_by_position[**P, R](*order: str) -> Callable[[Callable[P, R]], Callable[P, R]]:
    """Return a decorator that lets a method accept ipyparallel's order of arguments.

    For example, ``view.push(names, [0, 1])`` then means ``targets=[0, 1]``, although our second
    parameter is `block`. The method's own signature wins if the arguments fit it: `block` gets
    True, False, None, 0 or 1, no parameter is given twice, and no argument is left over.

    Parameters
    ----------
    order
        The parameters in ipyparallel, from the place of our `block` on.
    """

    def decorate(method: Callable[P, R]) -> Callable[P, R]:
        own = inspect.getfullargspec(method).args
        place, name = own.index("block"), method.__name__
        call: Callable[..., R] = method

        @wraps(method)
        def translated(*args: P.args, **keywords: P.kwargs) -> R:
            if len(args) <= place:
                return method(*args, **keywords)
            first = args[place]
            is_flag = first is None or is_bool(first)
            fits = len(args) <= len(own) and not keywords.keys() & own[place : len(args)]
            if fits and (is_flag or "targets" in keywords):
                return method(*args, **keywords)
            if fits and integer_of(first) in (0, 1):
                warn_user(
                    f"{name}(..., {first}) means block={bool(first)}, and uses all engines of"
                    f" the view. For engine {first} alone, as in ipyparallel, write"
                    f" targets={first}; otherwise write block={bool(first)}",
                    CorrectnessWarning,
                )
                return method(*args, **keywords)
            # `execute` has `silent` first, which older versions lacked.
            names = order if is_flag else order[order.index("targets") :]
            if len(args) > place + len(names):
                raise TypeError(f"{name}() got too many arguments by position")
            named: dict[str, Any] = dict(zip(names, args[place:], strict=False))
            return call(*args[:place], **named, **keywords)

        return translated

    return decorate
