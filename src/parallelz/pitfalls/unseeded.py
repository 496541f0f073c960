"""Warns if a seeded task creates a generator that the seed does not reach."""

from __future__ import annotations

import functools
import importlib
import random
import sys
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

from parallelz.errors import PACKAGE_DIR
from parallelz.pitfalls.failsafe import findings_of
from parallelz.serialize.modules.files import is_own_file, is_own_frame


def watch_new_generators(is_seeded: Callable[[], bool], warn: Callable[[str], object]) -> None:
    """Patch numpy and `random`, to warn if a seeded task creates a generator without a seed.

    `is_seeded` returns whether a task with a seed is running, and `warn` sends a text to its
    client. Call this only once.
    """
    try:
        module = importlib.import_module("numpy.random.bit_generator")
    except ImportError:
        return  # seeding will report that
    seed = random.Random.seed
    draw = getattr(module, "randbits", None)

    def randbits(count: int) -> object:
        if is_seeded():
            for text in findings_of(_check_numpy, sys._getframe().f_back):
                warn(text)
        return draw(count)  # type: ignore[misc]

    @functools.wraps(seed)
    def seed_python(self: random.Random, a: Any = None, version: int = 2) -> None:  # noqa: ANN401
        if a is None and is_seeded():
            for text in findings_of(_check_python, sys._getframe().f_back):
                warn(text)
        seed(self, a, version)

    module.randbits = randbits  # type: ignore[attr-defined]
    random.Random.seed = seed_python  # type: ignore[method-assign]


def _check_numpy(caller: FrameType | None) -> Iterator[str]:
    if caller is not None and not _will_be_seeded(caller):
        yield from _check_creator(caller)


def _check_python(caller: FrameType | None) -> Iterator[str]:
    frame = None if caller is None else caller.f_back  # behind `Random.__init__`
    if frame is not None and frame.f_globals.get("__name__") not in sys.stdlib_module_names:
        yield from _check_creator(frame)


def _will_be_seeded(frame: FrameType) -> bool:
    """Return whether the numpy generator that `frame` is creating will get a seed right away.

    ``RandomState(1)`` and unpickling both draw entropy from the system first, and then replace
    it.
    """
    code = frame.f_code
    has_arguments = code.co_code[frame.f_lasti + 1] > 0
    is_legacy = "RandomState" in code.co_names and "default_rng" not in code.co_names
    return frame.f_globals.get("__name__") == "numpy.random._pickle" or (
        is_legacy and has_arguments
    )


def _sets_state(frame: FrameType) -> bool:
    """Return whether the function that creates a random generator seems to set its state."""
    names = {*frame.f_code.co_names}
    return bool(names & {"set_state", "setstate"}) or names >= {"bit_generator", "state"}


def _check_creator(frame: FrameType | None) -> Iterator[str]:
    if frame is not None and _sets_state(frame):
        return
    place = ""
    while frame is not None and not frame.f_code.co_filename.startswith(PACKAGE_DIR):
        file = frame.f_code.co_filename
        if frame.f_code.co_name == "<module>" and not is_own_file(file):
            return  # a package is being imported
        if not place and is_own_frame(frame):
            place = f" (in {frame.f_code.co_name}, line {frame.f_lineno})"
        frame = frame.f_back
    if place or (frame is not None and frame.f_code.co_name == "call"):
        yield (
            f"a task with seed= has created a random generator without a seed{place},"
            " so its numbers will not repeat. Use parallelz.rng(), or pass that as the seed"
        )
