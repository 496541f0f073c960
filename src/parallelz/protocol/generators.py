"""Warns about random generators that are copied to engines with a function."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from functools import partial

from parallelz.protocol.own_modules import is_own
from parallelz.protocol.reducers import is_copied_generator
from parallelz.protocol.warn_user import warn_user


def warn_of_generators(
    function_name: str, values: Mapping[str, object], function: object = None
) -> None:
    """Warn if a function carries random generators, which each engine would copy.

    Parameters
    ----------
    values
        Everything that is sent with the function, by the names that it uses.
    function
        The function itself, whose code tells which attributes it can reach.
    """
    for name, generator in generators_among(values):
        warn_user(
            f"{function_name} uses the random generator {name!r}. Each engine gets a"
            " copy of it, so all draw the same numbers. Create a generator in the task"
            f" instead, from a seed that is an argument: {replacement_for(generator)}"
        )


def replacement_for(generator: object) -> str:
    """Return how a task creates a generator of a similar kind from its own seed."""
    if is_of_python(generator):
        return "random.Random(seed), with a different seed for each task"
    return (
        "numpy.random.default_rng(seed), with seeds from numpy.random.SeedSequence().spawn(n)"
    )


def is_of_python(generator: object) -> bool:
    """Return whether a generator is a `random.Random`, and not one of numpy."""
    return isinstance(generator, getattr(sys.modules.get("random"), "Random", ()))


def generators_among(values: Mapping[str, object]) -> Iterator[tuple[str, object]]:
    """Yield the generators that would be copied, and those in objects of the user's classes."""
    for name, value in values.items():
        if is_copied_generator(value):
            yield name, value
        elif is_own(type(value).__module__):
            # Models of libraries are skipped: they only keep generators that they have used.
            for attribute, inner in getattr(value, "__dict__", {}).items():
                if is_copied_generator(inner):
                    yield f"{name}.{attribute}", inner


def held_by(function: object) -> dict[str, object]:
    """Return what a method, a partial or another callable object carries."""
    if isinstance(function, partial):
        given = {f"argument {number}": value for number, value in enumerate(function.args)}
        return held_by(function.func) | given | function.keywords
    return {"self": getattr(function, "__self__", function)}
