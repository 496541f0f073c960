"""Checks the variables of modules that a map reads through its objects and items.

The search would slow down each call of a view, so only `parallelz.map` and `imap` do it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence, Set
from itertools import chain

from parallelz.pitfalls import copied_rng
from parallelz.pitfalls.module_values import (
    FunctionName,
    ModuleValue,
    check_constants,
    constants_among,
    functions_among,
    has_variables,
    values_read_by,
)
from parallelz.pitfalls.reached import Reached
from parallelz.serialize.functions.cache import name_of
from parallelz.serialize.reducers.table import MAIN_MODULES


def check(
    function: Callable[..., object],
    rows: Sequence[Sequence[object]],
    *,
    run_there: Set[FunctionName],
    is_seeded: bool,
    are_forks: bool,
) -> Iterator[str]:
    """Yield the warnings that the checks of the function alone do not give."""
    reached = Reached([function, *chain(*rows)])
    name, functions = name_of(function), tuple(reached.functions)
    values, direct = [*_values_in(reached)], [*values_read_by(function)]
    checked = {each[:2] for each in direct}
    generators = copied_rng.never_renewed(
        (k for k in values if k[:2] not in checked), functions
    )
    yield from copied_rng.check_module_values(name, generators)
    if is_seeded or are_forks:
        yield from copied_rng.check_unseeded(generators, are_forks=are_forks)
    if are_forks:
        return
    run_there = run_there | {(each.__module__, each.__qualname__) for each in functions}
    of_function = constants_among(direct, run_there | {*functions_among(direct)})
    warned = {each.read[:2] for each in of_function if not each.fits}
    constants = constants_among(values, run_there, knows_methods=True)
    yield from check_constants(name, (k for k in constants if k.read[:2] not in warned))


def _values_in(reached: Reached) -> Iterator[ModuleValue]:
    # Any of these modules may be on the way to a variable.
    readers = frozenset(each.__globals__["__name__"] for each in reached.functions)
    for function, values in reached.functions.items():
        is_of_script = function.__globals__["__name__"] in MAIN_MODULES
        yield from (each if is_of_script else each._replace(readers=readers) for each in values)
    for (owner, name), value in reached.members.items():
        if not isinstance(owner, type):
            yield ModuleValue(owner.__name__, name, value, readers)
        elif has_variables(owner):
            yield ModuleValue(owner.__module__, f"{owner.__qualname__}.{name}", value, readers)
