"""Decides what the forks of a map share with their program, and what tasks need copies of."""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from parallelz.serialize.by_value.captured import Survey, members_of
from parallelz.serialize.by_value.contents import Contents
from parallelz.serialize.by_value.walk import used_by, walk
from parallelz.serialize.payload import SIMPLE_TYPES
from parallelz.serialize.reducers.arrays import array_type
from parallelz.system.unsharing import resources
from parallelz.system.unsharing.connections import has_process_lock
from parallelz.worker.start_methods import method_of


def keep_connections_if_safe(
    opened: resources.ProgramResources, roots: Sequence[object], context: object, n: int | None
) -> bool:
    """Let forked workers keep the program's connections, if they will not use them at once.

    Normally the workers are disconnected, because they would read each other's answers. They
    are not if there is only one worker, if the user has passed ``context="fork"``, or if the
    function or its items (the `roots`) lead to a lock of `multiprocessing`.

    Return True in the last case only. That one is a guess, of which the caller must warn.
    """
    if n == 1 or method_of(context) == "fork":
        opened.connections.clear()
    elif opened.connections and has_process_lock(opened.objects) and _reaches_lock(roots):
        opened.connections.clear()
        return True
    return False


def _reaches_lock(roots: Sequence[object]) -> bool:
    """Return whether the function or the items of a map lead to a lock of `multiprocessing`."""
    reached: list[object] = []

    def code_in(data: object) -> list[object]:
        contents = Contents(data)
        reached.extend(contents.opaque)
        return [*contents.code, *contents.classes]

    for _ in walk(tuple(roots), code_in, inside=used_by):
        pass
    return has_process_lock(reached)


def brings_members(root: object) -> bool:
    """Return whether a map's function or input sequence holds mutable objects.

    Tasks get copies of such objects. If a global refers to the same object, as in ``map(f,
    NODES)``, a task must find its copy through that global, too.
    """
    if callable(root):
        survey = Survey()
        for _ in walk(root, survey.code_in, inside=lambda _: ()):  # closures are inherited
            pass
        return bool(survey.members())
    if type(root) is array_type():  # its items are new objects
        return bool(root.dtype.hasobject)  # type: ignore[attr-defined]
    if type(root) not in (list, tuple):
        return type(root) is not range
    items = cast("Sequence[object]", root)
    if SIMPLE_TYPES.issuperset(map(type, items)):
        return False
    # Mostly the first item decides.
    return any(members_of(tuple(each), is_carried=True) for each in (items[:1], items))
