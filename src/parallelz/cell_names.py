"""Names the cells of IPython as its tracebacks do, and not by their temporary files."""

from __future__ import annotations

import re

from parallelz.running_shell import running_shell


def name_of_cell(file: str) -> str:
    """Return a name such as ``Cell In[2]`` for the file of a cell; other files as they are."""
    shell = running_shell()
    cell = None if shell is None else shell.compile.format_code_name(file)
    return " ".join(cell) if cell else file


def with_names_of_cells(traceback: str) -> str:
    """Return a traceback in which cells have their names."""
    return re.sub(
        r'File "([^"\n]+)"', lambda file: f'File "{name_of_cell(file[1])}"', traceback
    )
