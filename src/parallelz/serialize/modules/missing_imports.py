"""Names the imports of a script that an engine lacks, if they may explain an error.

Only the names that a function uses are shipped. So an engine does not import a module such as
rioxarray, which only registers something with another library. The evidence is an attribute
that the program has and the engine lacks; a mistyped name is missing in both.
"""

from __future__ import annotations

import functools
import inspect
import sys
from itertools import chain
from types import ModuleType

from parallelz.serialize.modules.files import imports_in, is_own_file
from parallelz.serialize.modules.script import cells, script_globals, script_texts

NAMED_COUNT_MAX = 10


def missing_attribute(error: BaseException) -> str:
    """Return the attribute that a module or class lacks, as in ``pandas:Series.weather``.

    Return "" for any other error.
    """
    if not isinstance(error, AttributeError) or not isinstance(error.name, str):
        return ""
    if isinstance(error.obj, ModuleType):
        return f"{vars(error.obj).get('__name__')}:{error.name}"
    owner = error.obj if isinstance(error.obj, type) else type(error.obj)
    if error.name in type.__dir__(owner):
        return ""  # a property has failed, or a slot is empty
    return f"{owner.__module__}:{owner.__qualname__}.{error.name}"


def exists_here(attribute: str) -> bool:
    """Return whether this process has a `missing_attribute`, without importing anything."""
    module, _, path = attribute.partition(":")
    found: object = sys.modules.get(module)
    for name in path.split("."):
        found = inspect.getattr_static(found, name, None)
    return found is not None


def imported_packages() -> str:
    """Return the top-level modules of this process beyond Python's own, in one string.

    The names are separated by spaces.
    """
    return _imported_packages(len(sys.modules))


@functools.lru_cache(maxsize=1)
def _imported_packages(_module_count: int) -> str:
    names = sys.modules.copy().keys() - sys.stdlib_module_names
    return " ".join(sorted(name for name in names if "." not in name))


def note_on_imports(packages: str) -> str:
    """Return a note for a task's error that names the script's imports the engine lacks.

    `packages` lists those that the engine has imported, separated by spaces. Return "" if none
    is missing.
    """
    return _note_on_imports(packages, len(sys.modules), len(cells()))


@functools.lru_cache(maxsize=16)  # a map may fail for each of its items
def _note_on_imports(packages: str, _module_count: int, cell_count: int) -> str:
    if not (cell_count or is_own_file(str(script_globals().get("__file__")))):
        return ""  # a tool such as pytest
    known = {*packages.split(), *sys.stdlib_module_names}
    named = dict.fromkeys(chain.from_iterable(map(imports_in, script_texts())))
    missing = [k for k in named if k in sys.modules and k.partition(".")[0] not in known]
    parents = {name.rpartition(".")[0] for name in missing}
    if not (names := [name for name in missing if name not in parents]):
        return ""
    more = " and others" if len(names) > NAMED_COUNT_MAX else ""
    return (
        f"Your program imports {', '.join(names[:NAMED_COUNT_MAX])}{more}, but this engine has"
        " not. If such an import registers what is missing here, repeat it inside the function."
    )
