"""Records the imports of a block of code."""

from __future__ import annotations

import builtins
import contextlib
import dis
import itertools
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from importlib.util import resolve_name
from types import FrameType, ModuleType

from parallelz.system.output import streams

_PARTS_OF_IMPORT = ("IMPORT_FROM", "SWAP", "POP_TOP")  # besides those that store a name


@contextlib.contextmanager
def recorded_imports(*, quiet: bool) -> Iterator[list[str]]:
    """Yield a list that collects the import statements which run in the ``with`` block.

    Imports inside the imported modules and in other threads are ignored.
    """
    statements: list[str] = []
    original = builtins.__import__
    own_thread = threading.get_ident()
    depth = 0

    def note(
        name: str,
        globals: Mapping[str, object] | None = None,
        locals: Mapping[str, object] | None = None,
        fromlist: Sequence[str] | None = (),
        level: int = 0,
    ) -> ModuleType:
        nonlocal depth
        if threading.get_ident() != own_thread:
            return original(name, globals, locals, fromlist or (), level)
        depth += 1
        try:
            module = original(name, globals, locals, fromlist or (), level)
        finally:
            depth -= 1
        if depth == 0:
            absolute = resolve_name("." * level + name, str((globals or {}).get("__package__")))
            statement, what = _described(absolute, fromlist or (), sys._getframe(1))
            statements.append(statement)
            if not quiet:
                streams.write("stdout", f"importing {what} on engine(s)\n")
        return module

    builtins.__import__ = note
    try:
        yield statements
    finally:
        builtins.__import__ = original


def _described(module: str, names: Sequence[str], frame: FrameType) -> tuple[str, str]:
    """Rebuild the import statement that `frame` is running, so that engines can repeat it.

    `names` are those after ``from module import``, if any. Return the statement with its
    aliases, and a short text for the user, such as ``("import numpy as np", "numpy")``.
    """
    stored = _stored_names(frame, max(len(names), 1))
    if names:
        aliases = stored if len(stored) == len(names) else names
        parts = [
            name if name == alias else f"{name} as {alias}"
            for name, alias in zip(names, aliases, strict=True)
        ]
        return f"from {module} import {', '.join(parts)}", f"{','.join(names)} from {module}"
    if not stored or stored == [module.partition(".")[0]]:
        return f"import {module}", module
    return f"import {module} as {stored[0]}", module


def _stored_names(frame: FrameType, count: int) -> list[str]:
    """Return the names that the current import statement of a frame assigns.

    Only the bytecode reveals the names after ``as``, because the source may be missing or have
    several statements on one line. For a call of ``__import__`` and for ``*``, there are none.
    """
    steps = itertools.dropwhile(
        lambda step: step.offset < frame.f_lasti, dis.get_instructions(frame.f_code)
    )
    if next(steps).opname != "IMPORT_NAME":
        return []
    names: list[str] = []
    for step in steps:
        if step.opname.startswith("STORE_"):
            stored = step.argval[0] if isinstance(step.argval, tuple) else step.argval
            names.append(str(stored))
        elif step.opname not in _PARTS_OF_IMPORT:
            break
        if len(names) == count:
            break
    return names
