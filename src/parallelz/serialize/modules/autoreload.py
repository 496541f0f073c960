"""Updates an engine's variables after the user's modules have changed.

The variables may hold the modules themselves, their functions and classes, and instances of
these. All of them get their new versions, as with IPython's autoreload.
"""

from __future__ import annotations

import gc
import importlib
import sys
from collections.abc import Iterator
from types import FunctionType, ModuleType
from typing import Any

from parallelz.serialize.modules.bundles import Imported
from parallelz.serialize.namespace.injected import current_injected_globals
from parallelz.serialize.reducers.decorated import CACHED


def renew_variables(old: Imported) -> None:
    """Replace old modules and their objects in the engine's variables with new versions."""
    old = {name: each for name, each in old.items() if sys.modules.get(name) is not each}
    if not old:
        return
    injected_globals = current_injected_globals()
    for name, value in list(injected_globals.namespace.items()):
        try:
            new = _newer(value, old)
        except Exception as error:  # noqa: BLE001 - the user's module may raise anything
            injected_globals.drop(name, f"cannot be imported here ({error})")
        else:
            if new is not value:
                injected_globals.renew(name, new)
    _renew_instances(old)


def _newer(value: Any, old: Imported) -> object:  # noqa: ANN401 - any object
    """Return the current version of a module, function or class of old modules."""
    # Not `isinstance`, which asks the object: the user's class may raise anything.
    kind = type(value)
    if issubclass(kind, ModuleType):
        name = value.__name__
        return importlib.import_module(name) if old.get(name) is value else value
    if issubclass(kind, FunctionType | type | CACHED):
        module, qualname = value.__module__, value.__qualname__
        if module in old and _attribute(old[module], qualname) is value:
            new = _attribute(importlib.import_module(module), qualname)
            return value if new is None else new
    return value


def _attribute(found: object, qualname: str) -> object:
    for name in qualname.split("."):
        found = getattr(found, name, None)
    return found


def _renew_instances(old: Imported) -> None:
    """Change the class of all instances of old classes to the current version."""
    kinds = {kind for module in old.values() for kind in _classes_in(module, "")}
    if not kinds:
        return
    stuck = set()
    for each in gc.get_referrers(*kinds):
        kind = type(each)
        if kind in kinds:
            try:
                new = _newer(kind, old)
                object.__setattr__(each, "__class__", new)
            except Exception:  # noqa: BLE001 - another layout, or the module raises an error
                stuck.add(f"{kind.__module__}.{kind.__qualname__}")
    if stuck:
        sys.stderr.write(
            f"This engine has objects of {', '.join(sorted(stuck))} that still run their old"
            " code, because the new class does not fit them. Create them again.\n"
        )


def _classes_in(owner: ModuleType | type, qualname: str) -> Iterator[type]:
    """Yield the classes that were defined in a module or class."""
    module = owner.__name__ if isinstance(owner, ModuleType) else owner.__module__
    for name, value in list(vars(owner).items()):
        is_class = isinstance(value, type) and value.__module__ == module
        if is_class and value.__qualname__ == f"{qualname}{name}":
            yield value
            yield from _classes_in(value, f"{qualname}{name}.")
