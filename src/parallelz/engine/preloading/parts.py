"""Lets a kept cluster's idle engines make the early imports that the last map needed."""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Set
from pathlib import Path

import msgspec

from parallelz.engine.options import EngineOptions
from parallelz.engine.preloading.choice import shared_modules
from parallelz.engine.preloading.variables import watch_variables
from parallelz.worker.early_imports import import_parts, parts_among
from parallelz.worker.program_packages import program


class _Note(msgspec.Struct, frozen=True):
    """The modules that an engine's tasks have imported, for its replacement to import early."""

    modules: frozenset[str] = frozenset()
    function_names: frozenset[str] = frozenset()  # whose tasks needed them


class LibraryParts:
    """Tells the replacement of a kept cluster's engine, through a file, what to import early.

    That covers all parts of the preloaded libraries. Of any other library, it covers the
    packages that the program has imported, too.
    """

    def __init__(self, options: EngineOptions, file: Path) -> None:
        self._file = file
        self._libraries = {name.partition(".")[0] for name in shared_modules(options)[1]}
        if options.has_matplotlib and self._libraries:
            self._libraries.add("matplotlib")
        self._has_memory_limit = bool(options.memory_limit)  # an unused library counts for it
        self._noted = _Note()
        self._before_tasks: Set[str] = frozenset()

    def import_noted(self) -> None:
        """Import what the tasks of this engine's predecessor needed, before any task."""
        with contextlib.suppress(OSError, msgspec.DecodeError):
            self._noted = msgspec.json.decode(self._file.read_bytes(), type=_Note)
            self._file.unlink()  # so that an import that crashes is not repeated
        import_parts(self._noted.modules)
        if others := self._noted.modules - parts_among(self._noted.modules, self._libraries):
            watch_variables(others, os.environ)
        self._before_tasks = set(sys.modules)

    def note(self, function_names: Set[str]) -> None:
        """Write the modules that tasks have imported to the file for the next engine.

        `function_names` are the functions that this engine has run. It cannot see whether they
        have used what it has imported early. So such a module stays on the list only if the
        functions are the same, or if `note_program` has named it. Otherwise, after one map that
        draws, each map of a loop would wait for matplotlib.
        """
        imported = sys.modules.copy().keys() - self._before_tasks
        modules = parts_among(imported, self._libraries)
        if not self._has_memory_limit:
            modules |= program.packages & (imported | self._noted.modules)
        if function_names <= self._noted.function_names:
            modules |= self._noted.modules
            function_names = self._noted.function_names
        if program.variables != dict(os.environ):  # a task may have set one for an import
            modules = parts_among(modules, self._libraries)
        if modules:
            note = _Note(frozenset(modules), frozenset(function_names))
            with contextlib.suppress(OSError):
                self._file.write_bytes(msgspec.json.encode(note))
