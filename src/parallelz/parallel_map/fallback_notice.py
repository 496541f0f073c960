"""Says in one line that a map gets new processes in place of forks.

It is no warning, because many programs ignore all warnings, and some turn them into errors.
"""

from __future__ import annotations

from parallelz.ipython_shell import running_shell
from parallelz.system.output.safe_writes import write_news


class FallbackNotice:
    """Follows the kind of workers of those maps that would have liked forks."""

    def __init__(self) -> None:
        self._had_forks: bool | None = None  # the last map; None before the first
        self._told: set[object] = set()  # cells; in a script, reasons

    def note_forks(self) -> None:
        self._had_forks = True

    def note_new_processes(self, why: str) -> None:
        """Tell the user, if this is the program's first map, or the last one had forks."""
        had_forks, self._had_forks = self._had_forks, False
        occasion = getattr(running_shell(), "execution_count", why)
        if had_forks is not False and occasion not in self._told:
            self._told.add(occasion)
            write_news(
                f"Workers are new processes{' now' if had_forks else ''}, because {why}."
                " They get only common settings of libraries; see docs/code_and_modules.md.\n"
            )


fallback_notice = FallbackNotice()
