"""Closes the files that datasets of xarray have opened, after each task of an engine.

A dataset that arrives opens its file when a task reads from it. The engine keeps the dataset
for later tasks, and cannot know when the program closes its own. An open netCDF file is locked,
so the program could not write it again. The dataset reopens the file when it needs it.
"""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable
from typing import Any

_managers: weakref.WeakSet[Any] = weakref.WeakSet()
_after_task: list[Callable[[], object]] | None = None  # None: this is no engine


def close_files_in(after_task: list[Callable[[], object]]) -> None:
    """Set the list of functions to call after each task; one is added when a file arrives."""
    global _after_task
    _after_task = after_task


def reducers_of_open_files() -> dict[type, Callable[[Any], object]]:
    """Return how to pickle the files of xarray, if it is imported."""
    kind = getattr(sys.modules.get("xarray.backends.file_manager"), "CachingFileManager", None)
    return {} if kind is None else {kind: lambda file: (_make, (kind, file.__getstate__()))}


def _make(kind: Any, state: object) -> object:  # noqa: ANN401 - a class of xarray
    manager = kind.__new__(kind)
    manager.__setstate__(state)
    if _after_task is not None:
        _managers.add(manager)
        if _close_all not in _after_task:
            _after_task.append(_close_all)
    return manager


def _close_all() -> None:
    for manager in list(_managers):
        manager.close()
