"""Backoff: the growing delay before a killed process is restarted."""

from __future__ import annotations

PAUSE_MIN_S = 1.0
PAUSE_MAX_S = 60.0


class Backoff:
    """Computes pauses that double while each new process dies soon."""

    def __init__(self) -> None:
        self._next_s = PAUSE_MIN_S

    def after(self, lasted_s: float) -> float:
        """Return the next pause, given the lifetime of the last process."""
        if lasted_s > PAUSE_MAX_S:
            self._next_s = PAUSE_MIN_S
        pause_s = self._next_s
        self._next_s = min(2 * pause_s, PAUSE_MAX_S)
        return pause_s
