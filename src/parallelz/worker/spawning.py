"""Gives the user's functions and classes to processes that a task spawns.

Each process of `multiprocessing` runs the main module of the program again, to find objects
that are pickled by name. On an engine that module is not a file but the namespace. So the
module name that `multiprocessing` passes to its processes carries these functions and classes,
with the global values that they read and the client's own modules. The processes run the module
`spawned` instead, which unpacks them.
"""

from __future__ import annotations

import time
from types import FunctionType

from parallelz.errors import SerializationError
from parallelz.protocol.buffers import view_of
from parallelz.serialize import payload
from parallelz.serialize.by_value.inherited import comparing
from parallelz.serialize.modules.bundles import NO_MODULES, Modules
from parallelz.serialize.modules.importer import importable
from parallelz.serialize.namespace.injected import set_namespace
from parallelz.serialize.reducers.table import MAIN_MODULES

_received: list[tuple[Modules, bytes, list[bytes]]] = []


class MainName(str):
    """The name of the engine's main module; when pickled, it carries the module's content."""

    __slots__ = ("_names",)
    _names: dict[str, object]

    def __new__(cls, names: dict[str, object]) -> MainName:
        """Create the string "__main__", with the engine's namespace `names` attached."""
        made = super().__new__(cls, "__main__")
        made._names = names
        return made

    def __reduce__(self) -> tuple[object, ...]:
        with comparing(None):
            return (receive, (importable.modules or NO_MODULES, *_pickled(self._names)))


def _pickled(names: dict[str, object]) -> tuple[bytes, list[bytes]]:
    """Pickle the user's functions and classes, for a process that a task spawns.

    `names` is the engine's namespace. Return ``(data, buffers)``: one pickle of a dict with the
    functions and classes by name, and the out-of-band buffers of that pickle. Those that were
    imported from other modules, or cannot be pickled, are left out.
    """
    made_here = {
        name: value
        for name, value in list(names.items())
        if isinstance(value, FunctionType | type) and value.__module__ in MAIN_MODULES
    }
    try:
        data, buffers = payload.dump(made_here)
    except SerializationError:
        # Leave out those that cannot be pickled; a process that needs one gets an error.
        data, buffers = payload.dump(
            {name: value for name, value in made_here.items() if _can_go(value)}
        )
    return data, [bytes(view_of(buffer)) for buffer in buffers]


def _can_go(value: object) -> bool:
    try:
        payload.dump(value)
    except SerializationError:
        return False
    return True


def receive(modules: Modules, data: bytes, buffers: list[bytes]) -> str:
    """Keep the user's modules, functions and classes that a task has sent to this process.

    This is called while a process that the task has spawned unpickles its start-up data. `data`
    and `buffers` are the pickle of the functions and classes.

    Return the name of the module that the process then runs, which calls `fill`.
    """
    _received[:] = [(modules, data, buffers)]
    return "parallelz.worker.spawned"


def fill(namespace: dict[str, object]) -> None:
    """Put the user's functions and classes into the main module of a spawned process.

    `namespace` is the globals of that module.
    """
    set_namespace(namespace)
    importable.started_s = time.time()
    for modules, data, buffers in _received:
        importable.use(modules)
        namespace.update(payload.load(data, buffers))  # type: ignore[call-overload]
    _received.clear()
