"""What a map's function refers to, searched once for all checks before its tasks start."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cached_property

from parallelz.pitfalls.variable_uses import Use, uses_by
from parallelz.serialize.module_state.reached import Reached, may_lead_on


class FunctionWalk:
    """The code and data of a function. It misses later changes, so it serves only one map."""

    def __init__(self, function: Callable[..., object]) -> None:
        self.function = function

    @cached_property
    def reached(self) -> Reached:
        return Reached([self.function])

    @cached_property
    def uses(self) -> list[Use]:
        return uses_by(self.function)

    def reached_with(self, arguments: Iterable[object]) -> Reached:
        """Also search some arguments of the function's calls."""
        leading = [*filter(may_lead_on, arguments)]
        return Reached([self.function, *leading]) if leading else self.reached
