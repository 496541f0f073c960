"""The IPython shell that runs in this process, if any. Nothing here imports IPython."""

from __future__ import annotations

import re
import sys
from typing import Any


def running_shell() -> Any:  # noqa: ANN401 - IPython need not be installed
    """Return the shell that runs in this process, or None."""
    # Another thread may be in the middle of importing IPython.
    get_ipython = getattr(sys.modules.get("IPython"), "get_ipython", None)
    return None if get_ipython is None else get_ipython()


def is_notebook() -> bool:
    """Return whether this process runs the cells of a notebook."""
    return hasattr(running_shell(), "kernel")


def is_interactive() -> bool:
    """Return whether this process is a prompt or a notebook."""
    return hasattr(sys, "ps1") or running_shell() is not None


def name_of_cell(file: str) -> str:
    """Return a name such as ``Cell In[2]`` for the file of a cell; other files as they are."""
    compiler = getattr(running_shell(), "compile", None)
    cell = getattr(compiler, "format_code_name", lambda _: None)(file)  # not in IPython 7
    return " ".join(cell) if cell else file


def with_names_of_cells(traceback: str) -> str:
    """Return a traceback in which cells have their names."""
    return re.sub(
        r'File "([^"\n]+)"', lambda file: f'File "{name_of_cell(file[1])}"', traceback
    )
