"""The unseeded random generators that libraries keep in their modules, as sympy does.

Each new process makes its own when it imports the library. Forks would all draw alike.
"""

from __future__ import annotations

import random
import sys
from collections.abc import Iterable
from functools import lru_cache
from types import ModuleType
from typing import Any

from parallelz.serialize.modules.user_modules import is_own
from parallelz.serialize.reducers.table import is_copied_generator
from parallelz.system.python.library_seeds import has_fixed_seed
from parallelz.system.python.named_classes import imported

_WITHOUT_GENERATORS = {*sys.stdlib_module_names, "parallelz", "numpy", "pandas", "IPython"}
"""Only for speed: these have most modules of a usual program."""


def find() -> list[Any]:
    """Return them all. A `random.Random` counts, because it keeps no record of its seed."""
    return _among_modules(len(sys.modules))


@lru_cache(maxsize=1)
def _among_modules(_count: int) -> list[Any]:
    kinds = {random.Random, *imported("numpy.random.Generator", "numpy.random.RandomState")}
    found = []
    for name, module in sys.modules.copy().items():
        if type(module) is ModuleType and name.partition(".")[0] not in _WITHOUT_GENERATORS:
            values = [*vars(module).values()]
            if not (kinds.isdisjoint(map(type, values)) or is_own(name)):
                found += [k for k in values if type(k) in kinds and is_copied_generator(k)]
    return [each for each in found if type(each) is random.Random or not has_fixed_seed(each)]


def renew(generators: Iterable[Any]) -> None:
    for each in generators:
        if hasattr(each, "bit_generator"):
            each.bit_generator.state = type(each.bit_generator)().state
        else:
            each.seed()
