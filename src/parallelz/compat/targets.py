"""Targets by position: ipyparallel has them where the methods of our views have `block`."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import wraps
from typing import Any, ParamSpec, TypeVar

from parallelz.options.values import integer_of, is_bool
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import CorrectnessWarning

P = ParamSpec("P")
R = TypeVar("R")


def targets_by_position(*order: str) -> Callable[[Callable[P, R]], Callable[P, R]]:
    """Make a method read its arguments as ipyparallel does, unless they fit its own signature.

    They fit if `block` gets True, False, None, 0 or 1, only once, and none is left over.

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
