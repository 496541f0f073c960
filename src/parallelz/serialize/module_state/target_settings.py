"""Finds the settings that a program has made in the packages of a ``--target`` folder.

Such a package has snapshots if the program has put that folder on `sys.path`. Its code is not
analysed, so a change that it may have made for itself, such as a flag or a memo, stays here.
"""

from __future__ import annotations

from collections.abc import Collection

from parallelz.serialize.module_state.assignments import is_variable
from parallelz.serialize.module_state.program_code import ProgramCode
from parallelz.system.imports import snapshots
from parallelz.system.imports.snapshots import Change, Readings, Snapshot

_SIMPLE = (int, float, complex, str)


def edited_ids(
    compared: Collection[Snapshot], program: ProgramCode, readings: Readings
) -> set[int]:
    """Return the ids of arrays and the like that the program names, and has changed inside."""
    nodes = (node for snapshot in compared for node in snapshot.opaque)
    named = (node for node in nodes if program.mentions(node.path[1][1]))
    return {node.id for node in named if node.is_altered(readings)}


def settings_in(
    compared: Collection[Snapshot], program: ProgramCode, edited: Collection[int]
) -> list[Change]:
    """Return the changes that the program assigns, and those of public numbers and strings."""
    return [
        change
        for change in snapshots.changes_in(compared, edited, is_quick=True)
        if change.names and not change.is_by_import
        if _is_public_constant(change) or program.assigns(change)
    ]


def _is_public_constant(change: Change) -> bool:
    """Return whether a change may stem from ``optics.set_index(1.5)``, or from `setattr`."""
    is_simple = type(change.old) in _SIMPLE and type(change.value) in _SIMPLE
    return is_simple and is_variable(change) and not change.names[-1].startswith("_")
