"""Keeps engines from starting clusters of their own when they import a module of the user."""

from __future__ import annotations

import sys

from parallelz.system.lending import lenders


def refuse_in_imports() -> None:
    """Raise RuntimeError if this process is an engine that is importing a module."""
    if lenders and (module := _module_in_import()):
        raise RuntimeError(
            f"this engine imports your module {module!r}, which starts a cluster. Each engine"
            " would start another one. Start it in a function, or in the script that imports"
            " the module"
        )


def _module_in_import() -> str:
    """Return the name of the module whose import has led to this call; "" if there is none."""
    frame = sys._getframe()
    while frame.f_back is not None:
        name = frame.f_globals.get("__name__", "")
        if frame.f_code.co_name == "<module>" and name != "__main__":
            return str(name)
        frame = frame.f_back
    return ""
