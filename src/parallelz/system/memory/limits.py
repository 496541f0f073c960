"""How much memory this process may use, how much is left, and the kernel's OOM killer."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

from parallelz.system.machine.cgroups import MEMBERSHIP, ROOT, enclosing, text_in
from parallelz.system.machine.cores import job_memory_bytes

OOM_STATUSES: tuple[int, ...] = ()
"""The exit statuses of a program that the OOM killer may have ended, if there is one."""
if sys.platform == "linux":
    OOM_STATUSES = (-signal.SIGKILL, 128 + signal.SIGKILL)  # the latter from a shell

_MEMINFO = Path("/proc/meminfo")
_AVAILABLE = re.compile(rb"MemAvailable: +([1-9]\d*) kB")
_VMSTAT = Path("/proc/vmstat")


def physical_bytes() -> int:
    """Return the total RAM of this machine in bytes, whether it is in use or not.

    The limits of a container or a batch job are ignored; `usable_memory_bytes` includes them.
    """
    if sys.platform != "linux":
        import psutil

        return int(psutil.virtual_memory().total)
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def usable_memory_bytes(root: Path = ROOT, membership: Path = MEMBERSHIP) -> int:
    """Return the memory of this host, or the limit of the enclosing job or container."""
    physical = physical_bytes()
    job_bytes = job_memory_bytes(os.environ) or physical  # many sites do not enforce it
    return min(physical, job_bytes, *(limit for limit, _, _ in _limits(root, membership)))


def available_bytes(root: Path = ROOT, membership: Path = MEMBERSHIP) -> int:
    """Return how much more memory fits on this machine and into all enclosing cgroups.

    Cached files count as free, because the kernel drops them. Shared memory does not.
    """
    try:
        left = _available_on_machine()
    except OSError:  # no more files can be opened
        left = physical_bytes()
    for limit, directory, is_version_1 in _limits(root, membership):
        left = min(left, limit - _used_bytes(directory, is_version_1=is_version_1))
    return max(left, 0)


def _available_on_machine() -> int:
    if sys.platform == "linux" and (found := _AVAILABLE.search(_MEMINFO.read_bytes())):
        return int(found[1]) * 1024
    import psutil  # slow to import; it estimates the figure if the kernel does not

    return int(psutil.virtual_memory().available)


def _limits(root: Path, membership: Path) -> Iterator[tuple[int, Path, bool]]:
    """Yield each cgroup memory limit in bytes, its directory, and whether it is version 1."""
    for directory, is_version_1 in enclosing("memory", root, membership):
        # Above `memory.high`, the kernel slows processes down until they hardly move.
        names = ("memory.limit_in_bytes",) if is_version_1 else ("memory.max", "memory.high")
        for name in names:
            text = text_in(directory / name).strip()
            if text.isdigit() and int(text) < physical_bytes():
                yield int(text), directory, is_version_1


def _used_bytes(directory: Path, *, is_version_1: bool) -> int:
    if is_version_1:
        name, caches = "memory.usage_in_bytes", ["total_active_file", "total_inactive_file"]
    else:
        name, caches = "memory.current", ["active_file", "inactive_file", "slab_reclaimable"]
    stat = text_in(directory / "memory.stat")
    cached = sum(_field(stat, cache) or 0 for cache in caches)
    return max(int(text_in(directory / name).strip() or 0) - cached, 0)


def _field(text: str, name: str) -> int | None:
    found = re.search(rf"^{name} (\d+)$", text, re.MULTILINE)
    return None if found is None else int(found[1])


def offer_to_oom_killer() -> None:
    """Make Linux kill this process and its descendants first when memory runs out."""
    if sys.platform == "linux":
        # Raising it needs no privilege. A `Path` would make each fork copy 40 pages.
        with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "wb", 0) as score:
            score.write(b"1000")


class OomCounter:
    """The kernel's count of kills for lack of memory: in this cgroup, or on the machine.

    Read it before a process starts and after it has died. If it has grown, a SIGKILL probably
    came from the kernel, and the error can say that memory ran out.
    """

    def __init__(self, root: Path = ROOT, membership: Path = MEMBERSHIP) -> None:
        paths = (
            directory / ("memory.oom_control" if is_version_1 else "memory.events")
            for directory, is_version_1 in enclosing("memory", root, membership)
        )
        counting = (path for path in paths if _field(text_in(path), "oom_kill") is not None)
        self._path = next(counting, _VMSTAT)

    def read(self) -> int:
        """Return how many processes were killed for lack of memory; 0 if that is unknown."""
        return _field(text_in(self._path), "oom_kill") or 0


def largest_child_bytes() -> int:
    """Return the peak memory of the largest descendant that has ended; 0 if unknown."""
    if sys.platform != "linux":
        return 0
    import resource

    return resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss * 1024
