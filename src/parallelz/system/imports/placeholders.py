"""The placeholders that ``lazy import`` binds in Python 3.15, until their first use."""

from __future__ import annotations

import types

LAZY_IMPORTS = (types.LazyImportType,) if hasattr(types, "LazyImportType") else ()
"""The type of the placeholders, if this Python has it."""


def target_of(placeholder: object) -> str:
    """Return "a.b" for the placeholder of ``lazy import a.b`` or ``lazy from a import b``."""
    return repr(placeholder).split("'")[1]


def stands_for(placeholder: object, value: object) -> bool:
    """Return whether a value is the very module, function or class that a placeholder names.

    Data does not count, because its value depends on the time of the first use.
    """
    target = target_of(placeholder)
    if type(value) is types.ModuleType:
        return value.__name__ in (target, target.partition(".")[0])
    if type(value) is types.FunctionType or issubclass(type(value), type):
        return target == f"{value.__module__}.{value.__qualname__}"  # type: ignore[attr-defined]
    return False
