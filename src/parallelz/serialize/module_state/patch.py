"""The form in which the changes to a program's modules travel with the function of a map."""

from __future__ import annotations

import enum
import io
import pickle
import sys
from types import FunctionType
from typing import Any, NamedTuple

from parallelz.ids import Digest
from parallelz.serialize import payload
from parallelz.serialize.functions.initializers import Nested
from parallelz.serialize.reducers.table import is_copied_generator
from parallelz.system.imports import places, snapshots
from parallelz.system.imports.snapshots import Path
from parallelz.system.signals.signal_errors import pass_on_signal_error

State = dict[str, Digest]
"""The state of a program at one time: the digest of the edits to each changed module."""

INCOMPLETE = "<incomplete>"
"""A key in a `State` that lacks a value, because the program has dropped that since."""


class Rank(enum.IntEnum):
    """How an edit relates to what the engine has done itself."""

    OF_PROGRAM = 0
    OF_IMPORT = 1  # the engine's own import may have made it, too
    CONTESTED = 2  # an initializer or direct call may have set this place, so it is not written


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
    keeps_engine_state
        Whether what its tasks write into modules stays on the engine, as a direct call's does.
    """

    states: dict[str, State]
    edits: dict[Digest, Any]
    expected: dict[str, dict[str, bytes | None]]
    versions: dict[str, Digest]
    words: list[str]
    written: list[str]
    lost_functions: list[str]
    keeps_engine_state: bool = False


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
