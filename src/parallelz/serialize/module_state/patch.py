"""The form in which the changes to a program's modules travel with the function of a map."""

from __future__ import annotations

import enum
import io
import pickle
import sys
from collections.abc import Collection, Iterable
from types import FunctionType
from typing import Any, NamedTuple

from parallelz.ids import Digest
from parallelz.serialize import payload
from parallelz.serialize.by_value.contents import Contents
from parallelz.serialize.by_value.pickler import (
    ByValuePickler,
    PickledFunction,
    pickled_functions,
)
from parallelz.serialize.functions.initializers import Nested, nested
from parallelz.serialize.module_state.assignments import Code
from parallelz.serialize.reducers.table import is_copied_generator
from parallelz.system.imports import places, snapshots
from parallelz.system.imports.snapshots import Change, Path, Snapshot
from parallelz.system.signals.signal_errors import pass_on_signal_error

State = dict[str, Digest]
"""The state of a program at one time: the digest of the edits to each changed module."""


class Rank(enum.IntEnum):
    """How an edit relates to what the engine has done itself."""

    OF_PROGRAM = 0
    OF_IMPORT = 1  # the engine's own import may have made it, too
    CONTESTED = 2  # an initializer or direct call may have set this place


class Edit(NamedTuple):
    """A change, as an engine receives it."""

    path: Path
    place: places.Place
    value: Any
    label: str
    rank: Rank


class Patch(NamedTuple):
    """All that engines need to know about the state of a program's modules.

    Attributes
    ----------
    states
        The state when the program imported each module. "" has the present one.
    edits
        Pickled lists of `Edit`. A client has `Frames` for a large one.
    expected
        By module, digests of variables that the edits may fail to reproduce.
    versions
        Digests of the changed variables that the map reads.
    words, written
        The names that the map's code uses, and those that it assigns or fills.
    lost_functions
        The functions that the map calls, and whose replacements do not travel.
    """

    states: dict[str, State]
    edits: dict[Digest, Any]
    expected: dict[str, dict[str, bytes | None]]
    versions: dict[str, Digest]
    words: list[str]
    written: list[str]
    lost_functions: list[str]


class Packer:
    """Pickles changes. Objects that an import has made go by their path, unless `altered`."""

    def __init__(self, altered: Collection[int], modules: Collection[str], tasks: Code) -> None:
        self._altered, self._modules, self.tasks = altered, modules, tasks
        self._given: dict[Snapshot, set[int]] = {}

    def dump(self, changes: Iterable[tuple[Change, Rank]]) -> Nested:
        """Return pickled edits; raise any error if they would not work on an engine."""
        edits = [Edit(k.node.path, k.place, k.value, k.label, rank) for k, rank in changes]
        file, buffers = io.BytesIO(), list[pickle.PickleBuffer]()
        pickler = _Pickler(file, buffers.append)
        pickler.packer = self
        functions: dict[FunctionType, PickledFunction] = {}
        token = pickled_functions.set(functions)
        try:
            pickler.dump(edits)
        finally:
            pickled_functions.reset(token)
        if names := [name for each in functions.values() for name in each.unpicklable]:
            raise TypeError(f"it uses {names[0]}, which cannot be pickled")
        return nested(payload.lay_out(file.getvalue(), buffers))

    def path_of(self, value: object) -> Path | None:
        """Return where an engine finds its own version of an object, if it has one."""
        node = snapshots.node_of(value)
        if node is None or id(value) in self._altered or node.path[0] not in self._modules:
            return None
        if type(value).__hash__ not in (None, object.__hash__):  # it may be a key in a path
            return None
        snapshot = node.snapshot
        if snapshot not in self._given:  # what the import has merely taken from other modules
            given = Contents([each.value for each in snapshot.before or ()])
            self._given[snapshot] = {*given.members, *map(id, given.opaque)}
        is_current = snapshot is snapshots.snapshot_of(node.path[0])
        return node.path if is_current and id(value) not in self._given[snapshot] else None


class _Pickler(ByValuePickler):
    packer: Packer

    def persistent_id(self, obj: object) -> Path | None:
        return None if type(obj) in places.ATOMS else self.packer.path_of(obj)

    def reducer_override(self, obj: object) -> object:
        if is_copied_generator(obj):
            raise TypeError("all workers would draw the same random numbers")
        if type(getattr(type(obj), "__del__", None)) is FunctionType:
            raise TypeError(f"each copy would run {type(obj).__name__}.__del__")
        if flag := self.packer.tasks.set_up_flag_of(obj):
            raise TypeError(
                f"workers might skip a set-up, since {type(obj).__name__}.{flag} is set"
            )
        return super().reducer_override(obj)


class _Unpickler(pickle.Unpickler):
    def persistent_load(self, pid: Path) -> object:
        return snapshots.find(pid)


def load_edits(pickled: Nested) -> list[Edit]:
    """Return edits with values that tasks may change. This imports the modules they name."""
    stream, buffers = payload.pickle_in(*pickled)
    edits: list[Edit] = _Unpickler(io.BytesIO(stream), buffers=buffers).load()
    return edits


def digest_of_variable(module: str, name: str) -> bytes | None:
    """Return a digest of ``name`` or ``Class.name`` that is equal in other processes."""
    from parallelz.serialize.fingerprints.agreement import digest_of_part  # slow to import

    value: object = sys.modules[module]
    for each in name.split("."):
        value = places.read(value, (places.ATTRIBUTE, each))
    if type(value) is FunctionType:
        return value.__code__.co_qualname.encode()
    if is_copied_generator(value) or snapshots.is_of_library(name, value):
        return None
    try:
        return digest_of_part("", value)
    except Exception as error:  # noqa: BLE001 - the user's objects may raise anything
        pass_on_signal_error(error)
        return None
