"""Warns users before the history removes results that nobody has received."""

from __future__ import annotations

from parallelz.options.values import size_text

FULL_PART = 2  # warn when they take half of the room


class RetentionWarning:
    """Counts the results whose client was not connected.

    Parameters
    ----------
    bytes_max
        How much the history keeps. None: everything.
    """

    def __init__(self, bytes_max: int | None) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0

    def take(self, nbytes: int) -> str:
        """Add the size of such a result; return a warning for users, once, or ""."""
        self._bytes += nbytes
        if self._bytes_max is None or self._bytes * FULL_PART < self._bytes_max:
            return ""
        limit, self._bytes_max = self._bytes_max, None
        return (
            f"no client was there to receive {size_text(self._bytes)} of results, so only the"
            f" history has them. When it takes more than {size_text(limit)}, it removes the"
            " oldest: get these results soon, or start the cluster with a larger"
            " history_max_bytes"
        )
