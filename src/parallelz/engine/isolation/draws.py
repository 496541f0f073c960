"""Warns if the tasks of a map draw from a global generator that only their program has seeded.

Their numbers are valid, but differ in each run of a program that looks repeatable.
"""

from __future__ import annotations

import contextlib
import random
import time
from collections.abc import Callable, Collection
from typing import Any

from parallelz.system.python import numpy_seed

FIRST_TASKS_COUNT = 100
PERIOD_S = 0.01
"""After the first tasks, look only this often, because that takes longer than a short task."""


class DrawWatch:
    """Compares the states of the generators before and after tasks.

    Parameters
    ----------
    after_task
        See `Main.after_task`.
    warn
        Tells the client of the running task.

    Attributes
    ----------
    owner
        What `follow` got last; None if it got no modules.
    """

    def __init__(
        self, after_task: list[Callable[[], object]], warn: Callable[[str], object]
    ) -> None:
        self._after_task, self._warn = after_task, warn
        self.owner: object = None
        self._generators: dict[str, _Python | _Numpy] = {}
        self._count, self._due_s = 0, 0.0

    def follow(self, owner: object, modules: Collection[str]) -> None:
        """Watch the generators of these modules, until a task has another `owner`."""
        owner = owner if modules else None
        if owner == self.owner:
            return
        if self.owner is not None:
            self._after_task.remove(self._look)
        self.owner, self._generators, self._count = owner, {}, 0
        if owner is not None:
            self._after_task.insert(0, self._look)  # some others leave only if they are last
        for name in modules:
            # The library may be missing here, or have other internals.
            with contextlib.suppress(ImportError, AttributeError, TypeError):
                self._generators[name] = _Python() if name == "random" else _Numpy()

    def _look(self) -> None:
        self._count += 1
        if self._count > FIRST_TASKS_COUNT and time.monotonic() < self._due_s:
            return
        self._due_s = time.monotonic() + PERIOD_S
        for name, generator in self._generators.items():
            if generator.has_drawn_unseeded():
                self._generators = {}
                self._warn(
                    f"your program's {name}.seed(...) does not reach the tasks of this map, so"
                    " they draw other numbers in each run. To repeat them, pass seed="
                )
                return


class _Numpy:
    """The generator of `numpy.random`."""

    def __init__(self) -> None:
        import numpy.random

        self._module: Any = numpy.random
        if numpy_seed.is_seeded(self._module) and self._key() is not None:  # by an earlier task
            state = self._module.get_state()
            numpy_seed.renew(self._module)
            self._module.set_state(state)
        self._seen = self._module.get_bit_generator(), self._key()

    def _key(self) -> object:
        """Return a value that each draw changes; None if the user has chosen the algorithm."""
        bits = self._module.get_bit_generator()
        if type(bits) is not self._module.MT19937:
            return None
        state = bits.state["state"]
        return state["pos"], state["key"].tobytes()

    def has_drawn_unseeded(self) -> bool:
        if numpy_seed.is_seeded(self._module):
            return False
        (bits, key), self._seen = self._seen, (self._module.get_bit_generator(), self._key())
        return bits is self._seen[0] and key != self._seen[1]


class _Python:
    """The generator of `random`."""

    def __init__(self) -> None:
        self._generator: Any = random.getstate.__self__  # type: ignore[attr-defined]
        self._generator.__class__ = _CountedRandom
        self._seen = _SeedCounter.count, self._generator.getstate()

    def has_drawn_unseeded(self) -> bool:
        count, state = self._seen
        self._seen = _SeedCounter.count, self._generator.getstate()
        return count == self._seen[0] and state != self._seen[1]


class _SeedCounter(random.Random.__base__):  # type: ignore[misc, name-defined]
    """Stands behind `Random`, because programs hold `random.seed` as a bound method of that."""

    count = 0

    def seed(self, value: object) -> None:
        _SeedCounter.count += 1
        super().seed(value)

    def setstate(self, state: object) -> None:
        _SeedCounter.count += 1
        super().setstate(state)


class _CountedRandom(random.Random, _SeedCounter):  # type: ignore[misc]
    __module__ = "random"  # where pickles look for `random.random`

    def __reduce__(self) -> tuple[object, ...]:
        return random.Random, (), self.getstate()
