"""Suggests `using` once, if a loop of maps spends most of its time on starting workers."""

from __future__ import annotations

from parallelz.system.output.safe_writes import write_safely
from parallelz.system.python.lending import is_on_engine

MAPS_MIN = 10
LOST_MIN_S = 5.0
MAPS_MAX = 25
"""After so many such maps, the notice comes even if they have lost less than `LOST_MIN_S`."""


class StartNotice:
    """Suggests `parallelz.using` once, if many maps spend most time on starting workers.

    It adds up the maps that took longer to start and stop their workers than to use them.
    """

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget the times of earlier maps, and whether `using` has been suggested.

        The tip to reuse workers can then be printed once more. One object serves the whole
        process, so tests call this to keep the maps of one test from causing the tip in
        another.
        """
        self._count = 0
        self._lost_s = self._total_s = 0.0
        self._is_given = False

    def note_map(self, total_s: float, work_s: float) -> None:
        """Record the times of a map; suggest `using` if many maps mostly start workers.

        `total_s` includes starting and stopping the map's own workers, and `work_s` does not.
        """
        if self._is_given or total_s <= 2 * work_s or is_on_engine():
            return
        self._count += 1
        self._lost_s += total_s - work_s
        self._total_s += total_s
        if self._count >= (MAPS_MIN if self._lost_s >= LOST_MIN_S else MAPS_MAX):
            self._is_given = True
            write_safely(
                "stderr",
                f"{self._count} maps have spent {self._lost_s:.1f} of their"
                f" {self._total_s:.1f} s on starting and stopping workers. To start them only"
                " once, put your loop inside `with parallelz.using():`\n",
            )


start_notice = StartNotice()
