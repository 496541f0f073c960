"""Warns if an engine changes `sys.path` to get another copy of a preloaded library.

The list itself reports its changes. A comparison after each task would slow down tiny tasks,
and would miss a task that restores the path after its import.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from importlib.machinery import PathFinder
from typing import Any, SupportsIndex

from parallelz.worker.output.capture import output

_files: dict[str, str] = {}  # of the preloaded packages
_seen: set[str] = set()  # directories; many tasks insert the same one again


def watch_search_path(modules: Iterable[str]) -> None:
    """Replace `sys.path` with a list that warns if a change comes too late for `modules`.

    These modules were imported before the engine started. If a task inserts a directory with
    another copy of one, it still gets the preloaded copy, and the user must hear of that.
    """
    for package in {name.partition(".")[0] for name in modules}:
        if file := getattr(sys.modules.get(package), "__file__", None):
            _files[package] = file
    sys.path = _SearchPath(sys.path)


class _SearchPath(list[str]):
    """A `sys.path` that warns if a new entry has another copy of a preloaded library."""

    def insert(self, index: SupportsIndex, entry: str, /) -> None:
        super().insert(index, entry)
        if isinstance(entry, str) and entry not in _seen:
            _seen.add(entry)
            _warn_if_too_late(self)

    def __setitem__(self, index: Any, value: Any, /) -> None:  # noqa: ANN401 - also slices
        super().__setitem__(index, value)
        _warn_if_too_late(self)

    def __radd__(self, front: list[str], /) -> list[str]:
        _warn_if_too_late([*front, *self])
        return NotImplemented  # the other list does the adding, also for `+=`

    def __reduce__(self) -> tuple[object, ...]:
        return list, (list(self),)


def _warn_if_too_late(path: list[str]) -> None:
    for package, file in _files.items():
        spec = PathFinder.find_spec(package, path)
        if spec and spec.origin and os.path.realpath(spec.origin) != os.path.realpath(file):
            output.add_facts(
                warning=f"a task or initializer has put {spec.origin} on sys.path, but"
                f" {package} was imported from {file} before the engine started, and tasks use"
                " that. Set sys.path in startup_code, or start the cluster with preload=False"
            )
