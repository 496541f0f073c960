"""Finds the shell of IPython without importing it."""

from __future__ import annotations

import sys
from typing import Any


def running_shell() -> Any:  # noqa: ANN401 - IPython need not be installed
    """Return the shell that runs in this process, or None."""
    # Another thread may be in the middle of importing IPython.
    get_ipython = getattr(sys.modules.get("IPython"), "get_ipython", None)
    return None if get_ipython is None else get_ipython()
