"""Guesses which libraries for GPUs a map's workers import. A wrong guess only costs time."""

from __future__ import annotations

import sys
from types import FunctionType, ModuleType

from parallelz.serialize.by_value.walk import used_by, walk
from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.modules.user_modules import is_own
from parallelz.system.machine.gpu_libraries import GPU_LIBRARIES


def modules_to_preload(function: object) -> tuple[str, ...]:
    """Return the modules that the fork server should import for a map of `function`.

    They belong to libraries that the program has imported, and to which the map's code leads.
    """
    reached: list[object] = []
    words: set[str] = set()

    def note_data(value: object) -> list[object]:
        reached.append(value)
        return [type(value)]

    for each in walk(function, note_data, inside=used_by):
        reached.append(each)
        if type(each) is FunctionType and is_own(home := each.__globals__.get("__name__")):
            facts = facts_of(each.__code__)
            words.update(facts.words, *(name.split(".") for name in facts.imports))
            if home != "__main__":  # workers import that module, and so all that it imports
                reached += [*each.__globals__.values()]
    packages = {package for each in reached for package in _packages_of(each)}
    return tuple(
        module
        for name, library in GPU_LIBRARIES.items()
        if name in packages and name in sys.modules
        for module, word in library.preloaded
        if module in sys.modules or word in words
    )


def _packages_of(value: object) -> list[str]:
    """Return where a module or function is from, or the classes of any other object."""
    kind = type(value)  # not `isinstance`, which would make lazy proxies load their objects
    if issubclass(kind, ModuleType):
        homes = [object.__getattribute__(value, "__dict__").get("__name__")]
    elif kind is FunctionType:
        homes = [value.__module__]
    else:
        classes = type.__getattribute__(value if issubclass(kind, type) else kind, "__mro__")
        homes = [vars(each).get("__module__") for each in classes]
    return [home.partition(".")[0] for home in homes if type(home) is str]
