"""Lets an idle engine import the subpackages that the engine before it needed.

A kept cluster gets new engines for each map. If the tasks of one map have imported
``scipy.stats``, the next engines import it while they wait. No result may depend on that, so
tasks still have to import the following themselves:

Libraries that the program has not imported, because a task may first set a variable for them,
such as ``MATPLOTLIBRC``. For the other libraries, that would be too late in a plain loop, too.

Single modules, because their import may switch something on, as that of
`sklearn.experimental.enable_iterative_imputer` does.

pyplot, because after its import, ``matplotlib.use("TkAgg")`` fails on a host without a screen.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Set
from pathlib import Path

import msgspec

from parallelz.engine.options import EngineOptions
from parallelz.engine.preloading import importing
from parallelz.engine.preloading.choice import loaded_packages, shared_modules
from parallelz.system.memory.gc_pause import collection_paused

_OF_MATPLOTLIB = (
    "matplotlib.figure",
    *(f"matplotlib.backends.backend_{name}" for name in ("agg", "pdf", "svg")),
)


class _Note(msgspec.Struct, frozen=True):
    """The modules that an engine's tasks have imported, for its replacement to import early."""

    modules: frozenset[str] = frozenset()
    function_names: frozenset[str] = frozenset()  # whose tasks needed them


class LibraryParts:
    """Tells an engine's replacement, through a file, which subpackages to import early.

    A cluster that is kept between maps gets fresh engines for each one. If the tasks of one map
    have imported ``scipy.stats``, the next engine imports it while it is idle, so that the next
    map does not wait for that.
    """

    def __init__(self, options: EngineOptions, file: Path) -> None:
        self._file = file
        self._libraries = {name.partition(".")[0] for name in shared_modules(options)[1]}
        self._has_matplotlib = options.has_matplotlib and bool(self._libraries)
        self._noted = _Note()
        self._before_tasks: Set[str] = frozenset()

    def import_noted(self) -> None:
        """Import the subpackages that the tasks of this engine's predecessor needed.

        Call this before any task, so that the next map does not wait for these imports. The
        names come from a file, which is deleted so that an import that crashes is not repeated.
        """
        with contextlib.suppress(OSError, msgspec.DecodeError):
            self._noted = msgspec.json.decode(self._file.read_bytes(), type=_Note)
            self._file.unlink()  # so that an import that crashes is not repeated
        with collection_paused():
            for name in sorted(self._noted.modules):
                with contextlib.suppress(Exception):  # a task that needs it will show the error
                    importing.import_library(name)
        self._before_tasks = set(sys.modules)

    def note(self, function_names: Set[str]) -> None:
        """Write the subpackages that tasks have imported to the file for the next engine.

        `function_names` are the functions that this engine has run. Modules that it has itself
        imported early stay on the list only while the functions stay the same. Otherwise, after
        one map that draws, each map of a loop would wait for matplotlib.
        """
        modules = self._imported_parts() - self._before_tasks
        if function_names <= self._noted.function_names:
            modules |= self._noted.modules
            function_names = self._noted.function_names
        if modules:
            note = _Note(frozenset(modules), frozenset(function_names))
            with contextlib.suppress(OSError):
                self._file.write_bytes(msgspec.json.encode(note))

    def _imported_parts(self) -> set[str]:
        parts = {
            each for each in loaded_packages() if each.partition(".")[0] in self._libraries
        }
        if self._has_matplotlib:
            parts |= sys.modules.keys() & _OF_MATPLOTLIB
        return parts
