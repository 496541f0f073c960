"""Lines that are redrawn below all other output, in a terminal or a notebook."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from parallelz.ipython_shell import is_notebook
from parallelz.system.output import footer, streams

LINES_MAX = 16

_COLOUR = re.compile(r"\x1b\[[\d;]*m")


class TerminalLines:
    """Shows changing lines, such as progress bars, below all other output in a terminal.

    The cursor must be at the start of a line.
    """

    def show(self, lines: Sequence[str]) -> None:
        """Redraw the changing lines, such as progress bars, at the bottom of the terminal.

        An empty list erases them.
        """
        size = streams.terminal_size()
        lines = [_COLOUR.sub("", line) for line in shortened(lines, size.lines - 2)]
        footer.show(self, [line[: size.columns - 1] for line in lines])


class NotebookLines:
    """Shows changing lines, such as progress bars, in a notebook, by updating one display."""

    def __init__(self) -> None:
        self._shown = ""
        self._handle: Any = None  # of IPython's display

    def show(self, lines: Sequence[str]) -> None:
        self.replace("\n".join(shortened(lines, LINES_MAX)))

    def replace(self, text: str, html: str = "") -> None:
        """Replace the content of this notebook display with `text`, or with `html` if given.

        An empty text clears it. Nothing happens if `text` is unchanged.
        """
        if text == self._shown:
            return
        from IPython.display import display

        self._shown = text
        # Nothing, and not an empty text, which would stay in the notebook as an empty line.
        bundle = {"text/plain": text.removesuffix("\n")} if text else {}
        if html:
            bundle["text/html"] = html
        if self._handle is None:
            self._handle = display(bundle, raw=True, display_id=True)  # type: ignore[no-untyped-call]
        else:
            self._handle.update(bundle, raw=True)


LiveLines = TerminalLines | NotebookLines
"""A place for lines that change."""


def shortened(lines: Sequence[str], count_max: int) -> list[str]:
    """Return at most `count_max` lines; if some are cut, the last says "... and N more"."""
    count_max = max(min(count_max, LINES_MAX), 1)
    if len(lines) <= count_max:
        return list(lines)
    left_out = len(lines) - count_max + 1
    return [*lines[: count_max - 1], f"... and {left_out} more"]


def live_lines() -> LiveLines | None:
    """Return an area for lines that are redrawn, such as progress bars.

    Return None if the output goes to a file or a pipe.
    """
    if is_notebook():
        return NotebookLines()
    return TerminalLines() if streams.is_terminal() else None
