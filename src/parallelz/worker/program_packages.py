"""Records the program's packages, and the environment in which the tasks of its map begin."""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Iterable
from types import FrameType
from typing import Any


class _Program:
    """What an engine knows about the program whose map it runs."""

    def __init__(self) -> None:
        self.packages: frozenset[str] = frozenset()  # of any library; see `public_packages`
        self.variables: dict[str, str] | None = None  # the environment before the first task


program = _Program()


def note_program(packages: Iterable[str]) -> None:
    """Note which packages the program has imported. Call this before the tasks of its map."""
    variables, putenv = dict(os.environ), os.putenv
    program.packages, program.variables = frozenset(packages), variables

    @functools.wraps(putenv)
    def put_and_note(key: Any, value: Any, /) -> None:  # noqa: ANN401 - bytes, except on Windows
        putenv(key, value)
        # The import of polars changes a variable itself, and will do so again.
        name = os.fsdecode(key)
        is_untouched = variables.get(name) == os.environ.get(name)  # which has the old value
        if is_untouched and _package_being_imported(sys._getframe()) in program.packages:
            variables[name] = os.fsdecode(value)

    if program.packages:
        os.putenv = put_and_note


def _package_being_imported(frame: FrameType | None) -> str:
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    return str(frame and frame.f_globals.get("__name__")).partition(".")[0]
