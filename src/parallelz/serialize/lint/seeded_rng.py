"""Warns about random generators that the user's modules create with a fixed seed.

Each engine that imports such a module creates the same generator, so all draw the same numbers.
Whether a function uses one is judged by the names in its code and in its helpers.
"""

from __future__ import annotations

import ast
import linecache
import sys
from collections.abc import Iterable
from types import ModuleType
from typing import Any

from parallelz.serialize.by_value.copied_rng import (
    advice_for,
    generators_among,
    library_of,
)
from parallelz.serialize.lint.module_values import ModuleValue
from parallelz.serialize.modules.user_modules import is_own
from parallelz.system.warn_user import warn_user

_RANDOM_ENTROPY_MIN = 2**64  # without a seed, numpy uses 128 random bits
_RANDOM_SEED_MIN = 2**48


def warn_of_seeded_rng(function_name: str, values: Iterable[ModuleValue]) -> None:
    """Warn about generators among these values that draw the same numbers on all engines."""
    for module, name, value, _ in values:
        # Not those in other objects, because the code that uses them is unknown here.
        for _, generator, source in generators_among({name: value}):
            if source is not value or not _is_seeded(generator):
                continue
            warn_user(
                f"{function_name} uses the random generator '{module}.{name}', which its module"
                " makes from a fixed seed. Each engine does so when it imports the module, so"
                f" all draw the same numbers. {advice_for(generator)}"
            )


def _is_seeded(generator: Any) -> bool:  # noqa: ANN401 - of any library
    """Return whether a generator seems to have a fixed seed."""
    if library_of(generator) == "random":
        return not _is_made_without_seed(generator)
    if library_of(generator) == "torch":  # a new one has a fixed seed; `seed()` draws 64 bits
        return bool(generator.initial_seed() < _RANDOM_SEED_MIN)
    bits = getattr(generator, "bit_generator", None) or getattr(
        generator, "_bit_generator", None
    )
    entropy = getattr(getattr(bits, "seed_seq", None), "entropy", 0)
    return not isinstance(entropy, int) or entropy < _RANDOM_ENTROPY_MIN


def _is_made_without_seed(generator: object) -> bool:
    """Return whether the source of one of the user's modules says ``rng = random.Random()``.

    The generator itself does not know how it was seeded.
    """
    for module in list(sys.modules.values()):
        if isinstance(module, ModuleType) and is_own(module.__name__):
            names = {name for name, value in list(vars(module).items()) if value is generator}
            if names and names & _unseeded_names(module):
                return True
    return False


def _unseeded_names(module: ModuleType) -> set[str]:
    """Return the names to which a module assigns ``Random()``, without those that it seeds."""
    lines = linecache.getlines(getattr(module, "__file__", None) or "", vars(module))
    try:
        nodes = list(ast.walk(ast.parse("".join(lines))))
    except (SyntaxError, ValueError):  # the file was changed after the import
        return set()
    unseeded: set[str] = set()
    seeded: set[str] = set()
    for node in nodes:
        match node:
            case (
                ast.Assign(targets=[ast.Name(name)], value=ast.Call(maker, [], []))
                | ast.AnnAssign(target=ast.Name(name), value=ast.Call(maker, [], []))
            ) if ast.unparse(maker).rpartition(".")[2] == "Random":
                unseeded.add(name)
            case ast.Call(ast.Attribute(ast.Name(name), "seed")):
                seeded.add(name)
            case _:
                pass
    return unseeded - seeded
