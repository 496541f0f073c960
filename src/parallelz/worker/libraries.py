"""The libraries whose modules may be imported before workers are forked."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from importlib.machinery import ModuleSpec

from parallelz.serialize.modules.files import is_own_file

LIBRARIES = (
    *("numpy", "scipy", "pyarrow", "pandas", "xarray"),
    *("sklearn", "skimage", "statsmodels", "networkx", "astropy"),
)
"""The libraries that are preloaded unasked. Tests fork each of them, and none uses a GPU."""


def public_packages(names: Iterable[str]) -> set[str]:
    """Return those of these imported modules that are public packages of installed libraries.

    A library that is a single Python file counts, and so does ``statsmodels.api``.
    """
    found = set()
    for name in names:
        library = name.partition(".")[0]
        if "._" in f".{name}" or library in sys.stdlib_module_names or library == "parallelz":
            continue
        try:  # not `getattr`, which makes a lazy module load
            spec = object.__getattribute__(sys.modules.get(name), "__spec__")
        except AttributeError:
            continue
        if not isinstance(spec, ModuleSpec) or spec.name != name or is_own_file(spec.origin):
            continue
        is_package = spec.submodule_search_locations is not None or name.endswith(".api")
        is_python = str(spec.origin).endswith(".py")  # compiled code may be the user's own
        if (is_package and is_library(name)) or (is_python and (is_package or name == library)):
            found.add(name)
    return found


def is_library(name: str) -> bool:
    """Return whether a module is part of a library that is known to be safe to preload."""
    return name.partition(".")[0] in LIBRARIES
