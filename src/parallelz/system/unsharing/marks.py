"""Numbers that the workers of a map leave for each other and for the program."""

from __future__ import annotations

import mmap
import struct


def shared_numbers(count: int) -> memoryview:
    """Return zeros that this process shares with its later forks."""
    return memoryview(mmap.mmap(-1, max(count, 1) * struct.calcsize("i"))).cast("i")[:count]
