"""Looks up a module that another thread may still be importing."""

from __future__ import annotations

import sys
from typing import Any

from parallelz.system.python import internals


def fully_imported(name: str) -> Any:  # noqa: ANN401 - any module
    """Return the module with this name if its import has finished, or else None.

    A module is in `sys.modules` from the start of its import, when it still lacks its names.

    None does not prove that no object of the module exists, because a submodule may be ready
    earlier. To check the type of a value, use `named_classes.imported`.
    """
    module = sys.modules.get(name)
    return None if internals.is_being_imported(getattr(module, "__spec__", None)) else module
