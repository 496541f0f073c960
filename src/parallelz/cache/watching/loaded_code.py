"""Finds the source files of code that a cached task has loaded by name.

The client cannot foresee ``importlib.import_module(name)`` in a task, but the cached result
depends on that module. A module stays loaded when its file changes, so what counts is the
version that this engine runs.
"""

from __future__ import annotations

import os
import sys
import tokenize
from collections.abc import Collection, Iterable, Mapping

from parallelz.errors import CannotCache
from parallelz.serialize.fingerprints.agreement import Expected
from parallelz.serialize.fingerprints.found_by_name import (
    ENTRY_POINT,
    OF_SCRIPT,
    SOURCE_OF,
    VARIABLES_OF,
    digests_in,
)
from parallelz.serialize.fingerprints.uses import CODE, CONTENT, State, Surroundings, Use
from parallelz.serialize.modules.files import IMPORT_ANY_NAME, imports_in, is_own_file
from parallelz.serialize.modules.importer import importable
from parallelz.serialize.reducers.table import MAIN_MODULES

Loaded = tuple[str, str]
"""The name of a module, and of what was taken from it; "" if that is unknown."""

_OF_CLIENT: State = (b"", b"")  # the client fills it in

imported_states: dict[str, State] = {}
"""The states that files had when this engine imported them, as far as it has seen that."""


def own_file_of(module: str) -> str | None:
    """Return the source file of the imported module with this name, if it is the user's."""
    found = sys.modules.get(module)
    try:  # `getattr` would make a lazy module load
        file = object.__getattribute__(found, "__dict__").get("__file__")
    except AttributeError:
        return None
    is_own = type(file) is str and module not in MAIN_MODULES and is_own_file(file)
    return file if is_own else None


def own_modules() -> dict[str, str]:
    """Return the source file of each of the user's imported modules, by module name."""
    return {name: file for name in [*sys.modules] if (file := own_file_of(name))}


def text_in(file: str) -> str:
    """Return the decoded text of a Python source file; "" if it cannot be read."""
    try:
        with tokenize.open(file) as opened:
            return opened.read()
    except OSError, SyntaxError, UnicodeError:
        return ""


def uses_behind(
    loaded: Collection[Loaded],
    files: Mapping[str, str],
    covered: Collection[str],
    here: Surroundings,
) -> dict[Use, State]:
    """Return the files and variables on which code that was loaded by name depends.

    Parameters
    ----------
    loaded
        The modules, and the names in them, that tasks have asked for.
    files
        The files of these modules and of all that they import, from `with_imports`.
    covered
        The modules whose sources are in the cache's key already.

    Raises
    ------
    CannotCache
        If a file may have changed since this engine imported it.
    """
    uses = {
        (CODE, OF_SCRIPT + name.partition(".")[0] if name else ENTRY_POINT): _OF_CLIENT
        for module, name in loaded
        if module in MAIN_MODULES
    }
    for name, file in files.items():
        uses[CODE, VARIABLES_OF + name] = _OF_CLIENT
        if name in covered:
            continue
        source, use = importable.source_of(name), (CONTENT, file)
        if source is None and not _is_current(file, here):
            raise CannotCache(
                f"{file} may have changed since an engine imported it. Restart the engines"
            )
        if source is None or (source.filename == file and source.is_in(file)):
            uses[use] = here.state(use)
        else:
            uses[CODE, SOURCE_OF + name] = (source.digest, b"")
    return uses


def check_data(expected: Expected, modules: Collection[str]) -> None:
    """Raise CannotCache if a variable of these modules differs between engine and client."""
    for module, digests in expected.settable_data:
        here = digests_in(module, digests.keys()) if module in modules else digests
        for name, digest in digests.items():
            if here.get(name) != digest and (module, name) not in expected.roots:
                raise CannotCache(
                    f"{module}.{name} has another value on an engine than in your program, so"
                    " the results may be wrong. Pass it as an argument"
                )


def with_imports(modules: Iterable[str]) -> dict[str, str]:
    """Return the files of the user's modules among these, and of all that they import.

    The keys are module names.
    """
    files: dict[str, str] = {}
    waiting = [*modules]
    for name in waiting:  # it grows meanwhile
        if parent := name.rpartition(".")[0]:
            waiting.append(parent)
        if name in files or (file := own_file_of(name)) is None:
            continue
        files[name] = file
        source = importable.source_of(name)
        text = (source.text if source else None) or text_in(file)
        if any(word in text for word in IMPORT_ANY_NAME):
            return own_modules()
        waiting += imports_in(text, name if os.path.basename(file) == "__init__.py" else parent)
    return files


def _is_current(file: str, here: Surroundings) -> bool:
    if file in imported_states:
        return here.has((CONTENT, file), imported_states[file])
    status = here.status(file)
    return status is not None and status.st_mtime < (importable.started_s or 0.0)
