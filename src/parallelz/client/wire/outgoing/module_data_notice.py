"""Names the data of a module once, when a loop of maps spends its time on comparing it."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager

from parallelz.system.imports.snapshots import QUICK_BYTES_MAX, Snapshot
from parallelz.system.output.safe_writes import write_safely

LOST_MIN_S = 5.0


class ModuleDataNotice:
    """Adds up the comparisons that took longer than all that happened since the last one."""

    def __init__(self) -> None:
        self._lost_s = self._ended_s = 0.0
        self._is_given = False

    @contextmanager
    def timed(self, compared: Collection[Snapshot]) -> Iterator[None]:
        """Time a block that compares the checksums of these snapshots."""
        began_s = time.monotonic()
        between_s = began_s - self._ended_s
        yield
        self._ended_s = time.monotonic()
        if self._ended_s - began_s > between_s:
            self._lost_s += self._ended_s - began_s
        if self._lost_s > LOST_MIN_S and not self._is_given:
            self._is_given = True
            self._name_largest(compared)

    def _name_largest(self, compared: Collection[Snapshot]) -> None:
        nodes = (each for snapshot in compared for each in snapshot.opaque if each.checksum)
        largest = max(nodes, key=lambda each: each.checksum.nbytes, default=None)
        if largest and largest.checksum.nbytes > QUICK_BYTES_MAX:
            module, (_, name), *_ = largest.path
            write_safely(
                "stderr",
                f"Your maps have spent {self._lost_s:.1f} s on looking for changes to"
                f" {module}.{name}. If it never changes, load it in a function with"
                ' functools.cache, or with numpy.load(..., mmap_mode="r")\n',
            )


module_data_notice = ModuleDataNotice()
