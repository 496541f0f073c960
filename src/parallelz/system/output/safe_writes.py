"""Writes that must not fail the user's call, such as those of notices."""

from __future__ import annotations

import contextlib
import io
import sys

from parallelz.ipython_shell import is_notebook
from parallelz.system.output import footer, streams


def write_safely(kind: str, text: str) -> None:
    """Write text to "stdout" or "stderr", and ignore errors, such as a closed stream.

    The text appears above any progress bars.
    """
    with contextlib.suppress(OSError, ValueError), footer.hidden():
        streams.write(kind, text)


def write_lines_safely(kind: str, text: str) -> None:
    """Like `write_safely`, but give a replacement of the stream one line in each call.

    The program's own class may filter each call, or stamp it with the time.
    """
    is_plain = type(getattr(sys, kind)) is io.TextIOWrapper
    with contextlib.suppress(OSError, ValueError), footer.hidden():
        streams.write(kind, *([text] if is_plain else io.StringIO(text, newline="\n")))


def write_news(text: str) -> None:
    """Print an informational notice: to stdout in a notebook, and to stderr elsewhere.

    A notebook would show stderr in red, like an error. Elsewhere, stdout may carry the
    program's data.
    """
    leads_to_cell = is_notebook() and hasattr(sys.stdout, "parent_header")  # not redirected
    write_safely("stdout" if leads_to_cell else "stderr", text)
