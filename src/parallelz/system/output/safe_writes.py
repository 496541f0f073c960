"""Writes that must not fail the user's call, such as those of notices."""

from __future__ import annotations

import contextlib
import sys

from parallelz.ipython_shell import is_notebook
from parallelz.system.output import footer, streams


def write_safely(kind: str, text: str) -> None:
    """Write to a stream unless it is closed or cannot encode the text; results matter more."""
    with contextlib.suppress(OSError, ValueError), footer.hidden():
        streams.write(kind, text)


def write_news(text: str) -> None:
    """Write a notice about something that is not wrong, so a notebook must not show it on red.

    It goes to stderr wherever stdout may be the program's data.
    """
    leads_to_cell = is_notebook() and hasattr(sys.stdout, "parent_header")  # not redirected
    write_safely("stdout" if leads_to_cell else "stderr", text)
