"""Notices if a worker's exit handlers delete files, which after a loop would still exist."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from typing import Any

from parallelz.system.python import internals

_WARNING = (
    "a task or its import has registered an atexit handler, which has deleted files at the end"
    " of the map. If your program still needs them, import that module before the map, or read"
    " them inside the `with` block of a parallelz.Pool"
)


def run_exit_handlers(warn: Callable[[str], object]) -> None:
    """Run the `atexit` handlers that tasks have registered; warn if one deletes a file."""
    is_running = True

    def observe(event: str, arguments: tuple[Any, ...]) -> None:
        if is_running and event == "os.remove":
            path, directory = arguments
            if os.access(path, os.F_OK, dir_fd=None if directory < 0 else directory):
                warn(_WARNING)

    sys.addaudithook(observe)  # which cannot be removed
    internals.run_exit_handlers()
    is_running = False
