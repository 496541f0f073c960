"""Measures how much of a map's time goes into the copies of its data."""

from __future__ import annotations

import time

from parallelz.system.output.safe_writes import write_safely

LOST_S_MAX = 3.0
"""The user is told of slow copies only after they have taken so long.

The real loss is higher, because the first copy and the freeing of copies are not measured.
"""

BUSY_SHARE = 0.8  # a program that pickles for less of its time may still keep its workers busy


class CopyTime:
    """Adds up the time that one process spends on copying a map's data for each task.

    If the copies take at least the fraction `share_min` of the elapsed time, the user should be
    told that ``copy=False`` would be faster.
    """

    def __init__(self, share_min: float = 0.5) -> None:
        self._share_min = share_min
        self._began_s: float | None = None
        self.lost_s = 0.0
        self._has_told = False

    def add(self, since_s: float) -> float:
        """Add the time of one copy, which began at `since_s` by `time.perf_counter`.

        Returns
        -------
        float
            Usually 0. When the copies have first taken both `LOST_S_MAX` and `share_min` of the
            elapsed time, their share of that time, which the caller should report.
        """
        now_s = time.perf_counter()
        if self._began_s is None:  # the first copy imports libraries, so it does not count
            self._began_s = now_s
            return 0.0
        self.lost_s += now_s - since_s
        total_s = now_s - self._began_s
        if self._has_told or self.lost_s < max(LOST_S_MAX, total_s * self._share_min):
            return 0.0
        self._has_told = True
        return self.lost_s / total_s


class CopiesNotice:
    """Prints one notice that a map's copies are slow, however many workers report it."""

    def __init__(self) -> None:
        self._is_shown = False

    def show(self, share: float) -> None:
        """Tell the user that copying data takes this fraction of the map's time."""
        self.write(
            f"This map spends {100 * share:.0f} % of its time on copying its data for each"
            " task. If the tasks only read that data, pass copy=False.\n"
        )

    def write(self, line: str) -> None:
        """Print a notice unless one was printed. It is no warning, so ``-W error`` is safe."""
        if not self._is_shown:
            self._is_shown = True
            write_safely("stderr", line)
