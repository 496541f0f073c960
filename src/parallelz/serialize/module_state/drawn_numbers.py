"""Samples the arrays and lists of numbers in a variable, which an import may have drawn.

A digest would not do: after a seed, a worker with fewer threads may still round differently.
"""

from __future__ import annotations

import cmath
from collections.abc import Collection
from typing import Any

from parallelz.serialize.module_state.reached import items_of
from parallelz.serialize.module_state.reads import named_parts_of
from parallelz.serialize.reducers.arrays import array_type
from parallelz.system.python.named_classes import instances

Samples = list[list[complex]]
"""Some numbers of each array or list."""

_SAMPLE_COUNT = 32
_OBJECTS_MAX = 200  # that are searched in one variable
_TOLERANCE = 1e-4  # of the largest number; float32 has only seven digits


def refusal_for(module: str, names: Collection[str]) -> str:
    return (
        f"workers have another value of {', '.join(f'{module}.{name}' for name in names)} than"
        f" your program, because each import of {module} draws other random numbers. Set a seed"
        " in that module, as in default_rng(0), or pass the value as an argument"
    )


def samples_of(
    value: object, words: Collection[str], assigned: Collection[str] = ()
) -> Samples:
    """Sample the numbers that tasks can reach through the attributes named by `words`.

    A value with an attribute that tasks have `assigned` gives none. It is their own state, such
    as a store of noise that they use up.
    """
    samples: Samples = []
    reached: list[Any] = [value]
    for each in reached:
        if numbers := _sample(each):
            samples.append(numbers)
        elif len(reached) < _OBJECTS_MAX and not isinstance(each, set | frozenset):
            attributes = {} if isinstance(each, dict) else named_parts_of(each)
            if any(name in assigned for name in attributes):
                return []
            reached += items_of(each)
            reached += (attributes[name] for name in sorted(attributes) if name in words)
    return samples


def _sample(value: Any) -> list[complex]:  # noqa: ANN401 - any object
    kind: object = type(value)
    if kind is array_type():
        is_of_file = bool(instances([value.base], "numpy.memmap"))  # tasks may be writing to it
        if is_of_file or value.dtype.kind not in "biufc":
            return []
        return [*map(complex, value.flat[:: value.size // _SAMPLE_COUNT | 1])]
    if type(value) is not list:
        return []
    chosen = value[:: len(value) // _SAMPLE_COUNT | 1]
    parts = [k for each in chosen for k in (each[:3] if type(each) is tuple else [each])]
    numbers = instances(parts, "builtins.int", "builtins.float", "numpy.number")
    try:
        return [*map(complex, numbers)] if len(numbers) == len(parts) else []
    except OverflowError:
        return []


def differ(ours: Samples, theirs: Samples) -> bool:
    """Return whether two samples of one variable differ by more than rounding."""
    for one, other in zip(ours, theirs, strict=False):
        allowed = _TOLERANCE * max(map(abs, filter(cmath.isfinite, one)), default=0)
        if any(abs(a - b) > allowed for a, b in zip(one, other, strict=False)):
            return True
    return False
