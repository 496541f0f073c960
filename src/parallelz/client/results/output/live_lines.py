"""Lines that are redrawn below all other output, such as the progress bars of tasks."""

from __future__ import annotations

import re
import shutil
import sys
from collections.abc import Sequence
from typing import Any, Protocol

from parallelz.client.wire.widgets.views import is_notebook
from parallelz.system import streams

LINES_MAX = 16

_COLOUR = re.compile(r"\x1b\[[\d;]*m")


class LiveLines(Protocol):
    """A place for lines that change."""

    def show(self, lines: Sequence[str]) -> None:
        """Replace the lines; the first `LINES_MAX` appear."""
        ...

    def clear(self) -> None:
        """Remove the lines, so that other text can follow."""
        ...


class TerminalLines:
    """Draws lines at the bottom of the terminal. The cursor must be at the start of a line."""

    def __init__(self) -> None:
        self._shown: list[str] = []

    def show(self, lines: Sequence[str]) -> None:
        """See `LiveLines`."""
        size = shutil.get_terminal_size()
        lines = [_COLOUR.sub("", line) for line in shortened(lines, size.lines - 2)]
        lines = [line[: size.columns - 1] for line in lines]
        if lines != self._shown:
            self._replace(lines)

    def clear(self) -> None:
        """See `LiveLines`."""
        if self._shown:
            self._replace([])

    def _replace(self, lines: list[str]) -> None:
        up = f"\x1b[{len(self._shown) - 1}A" if len(self._shown) > 1 else ""
        self._shown = lines
        # In one piece, so that nothing flickers.
        sys.stderr.write(f"\r{up}\x1b[J" + "\n".join(lines))
        sys.stderr.flush()


class NotebookLines:
    """Shows lines in a separate display below the cell."""

    def __init__(self) -> None:
        self._shown = ""
        self._handle: Any = None  # of IPython's display

    def show(self, lines: Sequence[str]) -> None:
        """See `LiveLines`."""
        self._replace("\n".join(shortened(lines, LINES_MAX)))

    def clear(self) -> None:
        """See `LiveLines`."""
        self._replace("")

    def _replace(self, text: str) -> None:
        if text == self._shown:
            return
        from IPython.display import display

        self._shown = text
        bundle = {"text/plain": text}
        if self._handle is None:
            self._handle = display(bundle, raw=True, display_id=True)  # type: ignore[no-untyped-call]
        else:
            self._handle.update(bundle, raw=True)


def shortened(lines: Sequence[str], count_max: int) -> list[str]:
    """Return the first lines, and a note about the others."""
    count_max = max(min(count_max, LINES_MAX), 1)
    if len(lines) <= count_max:
        return list(lines)
    left_out = len(lines) - count_max + 1
    return [*lines[: count_max - 1], f"... and {left_out} more"]


def live_lines() -> LiveLines | None:
    """Return a place for lines that change; None if output goes to a file or a pipe."""
    if is_notebook():
        return NotebookLines()
    return TerminalLines() if streams.is_terminal() else None
