"""Finds the settings that a program has made in the packages of a ``--target`` folder.

Such a package has snapshots if the program has put that folder on `sys.path`. A change that it
may have made for itself, such as a flag or a memo, stays here.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from itertools import chain

from parallelz.serialize.bytecode import Facts, facts_of
from parallelz.serialize.module_state.assignments import is_variable
from parallelz.serialize.module_state.program_code import ProgramCode
from parallelz.system.imports import snapshots
from parallelz.system.imports.places import instance_dict_of, is_frozen
from parallelz.system.imports.snapshots import Change, Node, Readings, Snapshot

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
    """Return the changes that the program assigns, and those that a package's setters make.

    A setter is known by a public number or string. All that it assigns counts, so that no
    worker gets the name of a unit without its factor.
    """
    nodes = (n for k in compared for n in (k.holders if edited else k.suspects(is_quick=True)))
    changes = [
        change
        for node in nodes
        if node.id not in edited and _is_within_reach(node, program)
        for change in node.changes(edited)
        if change.names and not change.is_by_import
    ]
    settings = {
        (change.module, name)
        for change in filter(_is_public_constant, changes)
        for name in _set_together(change, program)
    }
    return [k for k in changes if (k.module, k.names[-1]) in settings or program.assigns(k)]


def _set_together(change: Change, program: ProgramCode) -> set[str]:
    """Return the names of a changed constant and of all else that its writers assign.

    Return none if only its writers use it. It is then their own counter, or says what they have
    loaded, as in ``if name != loaded``.
    """
    name = change.names[-1]
    writers = [k for k in _facts_in([change.node.snapshot]) if name in _assigned_by(k)]
    if writers and not program.mentions(name):
        package, modules = change.module.partition(".")[0], snapshots.current()
        related = (modules[k] for k in modules if k.partition(".")[0] == package)
        if all(name in _assigned_by(k) for k in _facts_in(related) if name in k.words):
            return set()
    return {name}.union(*map(_assigned_by, writers))


def _facts_in(modules: Iterable[Snapshot]) -> Iterator[Facts]:
    return (facts_of(node.value.__code__) for each in modules for node in each.functions)


def _assigned_by(facts: Facts) -> frozenset[str]:
    return facts.bound | facts.bound_attributes


def _is_within_reach(node: Node, program: ProgramCode) -> bool:
    """Return whether a node is a module, or the program names it or one of its attributes.

    Comparing all objects of a package such as sympy would slow each map down.
    """
    _, *steps = node.path
    names = chain((key for _, key in steps if type(key) is str), instance_dict_of(node.value))
    return (not steps or program.mentions_any(names)) and not is_frozen(node.value)


def _is_public_constant(change: Change) -> bool:
    """Return whether a change may stem from ``optics.set_index(1.5)``, or from `setattr`."""
    is_simple = type(change.old) in _SIMPLE and type(change.value) in _SIMPLE
    return is_simple and is_variable(change) and not change.names[-1].startswith("_")
