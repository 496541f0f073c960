"""Finds the cgroups that may limit this process, of version 1 or 2; see cgroups(7)."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

ROOT, MEMBERSHIP = Path("/sys/fs/cgroup"), Path("/proc/self/cgroup")


def enclosing(resource: str, root: Path, membership: Path) -> Iterator[tuple[Path, bool]]:
    """Yield the directory of each cgroup that encloses this process, the innermost first.

    Each comes with whether it is of version 1. `resource` is a controller, such as "memory".
    `root` is where cgroups are mounted, and `membership` is the file that lists those of this
    process.
    """
    own = {"": "/", resource: "/"}  # by controller, also its mount point; "" is version 2
    for line in text_in(membership).splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        own |= {name: path for name in controllers.split(",") if name in own}
    for controller, path in own.items():
        # In a container, the path may be that on the host, and only the top exists.
        group = PurePosixPath(path.lstrip("/"))
        for level in (group, *group.parents):
            yield root / controller / level, bool(controller)


def text_in(path: Path) -> str:
    """Return the content of a file; "" if it cannot be read.

    Which files of cgroups and /proc exist depends on the system.
    """
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""
