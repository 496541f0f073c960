"""Says what the cache is reading, if a large package of the user makes that slow."""

from __future__ import annotations

import time

from parallelz.system.output.safe_writes import write_news

SILENT_S = 2.0  # of processor time, so that a busy computer does not blame a small module


class ReadingNotice:
    """Tells the user, at most once per call, that hashing their modules takes a long time."""

    def __init__(self, function_name: str) -> None:
        self._function_name = function_name
        self._began_s = time.thread_time()
        self._is_given = False

    def at_module(self, name: str) -> None:
        """Report that the cache is about to hash the module `name`."""
        if not self._is_given and time.thread_time() - self._began_s >= SILENT_S:
            self._is_given = True
            write_news(
                f"The cache is reading the modules that {self._function_name} uses, to notice"
                f" changes. It has reached {name}\n",
            )
