"""Logs failures that were never retrieved, when their result is garbage collected."""

from __future__ import annotations

import logging
import weakref

from parallelz.protocol.messages import ErrorInfo

KINDS_COUNT_MAX = 1000
LINES_MAX = 10  # per kind of failure; then only the 100th, the 1000th and so on

logger = logging.getLogger(__name__)

_counts: dict[tuple[str, ...], int] = {}  # dropped results by kind of failure


class UnretrievedFailures:
    """Logs the failures of a call when it is deleted, unless they were retrieved.

    The rest is logged when the program exits. Only calls with a failure have such an object, so
    all others cost nothing.
    """

    __slots__ = ("__weakref__", "_report")

    def __init__(self, name: str) -> None:
        self._report = _Report(name)

    def add(self, error: ErrorInfo | None) -> None:
        """Record another failed task."""
        report = self._report
        if report.count == 0 and not report.is_seen:
            weakref.finalize(self, report.log)
        report.count += 1
        report.first = report.first or error

    def see(self) -> None:
        """Record that the user has seen the failures or will be told in another way."""
        self._report.is_seen = True


class _Report:
    """The failures of one call, for the log."""

    __slots__ = ("count", "first", "is_seen", "name")

    def __init__(self, name: str) -> None:
        self.name = name or "a task"
        self.count = 0
        self.first: ErrorInfo | None = None
        self.is_seen = False

    def log(self) -> None:
        """Log the first failure. Of many results with equal failures, log only a few."""
        if self.is_seen or self.first is None:
            return
        error = self.first
        lines = (line for line in error.traceback.splitlines() if line.startswith("  "))
        kind = (self.name, error.ename, *lines)
        if len(_counts) >= KINDS_COUNT_MAX:
            _counts.clear()
        dropped = _counts[kind] = _counts.get(kind, 0) + 1
        text = f"{error.ename}: {error.evalue}"
        if dropped == 1:
            more = f" (the first of {self.count} failures)" if self.count > 1 else ""
            logger.error(
                "%s failed, and the program dropped its result without looking at it%s:\n%s",
                self.name,
                more,
                error.traceback.rstrip() or text,
            )
        elif dropped <= LINES_MAX or dropped == 10 ** (len(str(dropped)) - 1):
            logger.error(
                "%s failed again, and its result was dropped as well (%d times so far): %s",
                self.name,
                dropped,
                text,
            )
