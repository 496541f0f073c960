"""Names the large globals on whose checks a loop of maps spends most of its time, once."""

from __future__ import annotations

from collections.abc import Callable

from parallelz.parallel_map.slow_maps import SLOW_S, say_once
from parallelz.serialize.functions.cache import large_globals_of
from parallelz.serialize.functions.names import name_of

MAP_COUNT_MIN = 3  # the first map on an engine must send the data in any case


class GlobalsNotice:
    """Adds up the times of maps that have spent most of it on their function's pickle."""

    def __init__(self) -> None:
        self._count = 0
        self._pickling_s = 0.0
        self._total_s = 0.0
        self._is_given = False

    def note_map(
        self, function: Callable[..., object], pickling_s: float, total_s: float
    ) -> None:
        """Record such a map; `pickling_s` includes the checks of its function for changes."""
        self._count += 1
        self._pickling_s += pickling_s
        self._total_s += total_s
        if self._is_given or self._count < MAP_COUNT_MIN or self._total_s < SLOW_S:
            return
        share = self._pickling_s / self._total_s
        if names := large_globals_of(function):
            self._is_given = True
            say_once(
                "large globals",
                f"The maps of {name_of(function)} spend {100 * share:.0f} % of their time on"
                f" the large global {', '.join(map(repr, names))}, because each map must"
                " check whether it has changed. If it is a constant array, set its"
                " flags.writeable = False. Let tasks load other constant data in a function"
                " with functools.cache. If it changes, give each item only its own part.",
            )
        self._count = 0
        self._pickling_s = 0.0
        self._total_s = 0.0


globals_notice = GlobalsNotice()
