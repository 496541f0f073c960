"""Sends every cell to the engines, for ``%autopx``."""

from __future__ import annotations

import re

_STAYS_HERE = re.compile(
    r"%{1,2}(auto)?px | %result\b | (autopx\w* | (exit|quit)(\(\))?)\s*$", re.VERBOSE
)


class AutoPx:
    """Turns cells into calls of ``%%px``, except those that control the magics or IPython.

    Attributes
    ----------
    has_side_effects
        Tells IPython not to ask this object whether a cell is complete.
    is_paused
        Whether cells stay as they are, because a cell runs here as well.
    """

    has_side_effects = True

    def __init__(self, suffix: str) -> None:
        self._magic = f"px{suffix}"
        self.is_paused = False

    def __call__(self, lines: list[str]) -> list[str]:
        """Return the lines that run here instead of a cell."""
        cell = "".join(lines)
        if self.is_paused or not cell.strip() or _STAYS_HERE.match(cell.lstrip()):
            return lines
        return [f"get_ipython().run_cell_magic({self._magic!r}, '', {cell!r})\n"]
