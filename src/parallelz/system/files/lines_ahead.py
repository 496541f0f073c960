"""Counts the lines that an open file can yield without waiting, and without reading them."""

from __future__ import annotations

import io
import os
import stat
import sys
from typing import IO, Any

LOOK_BYTES = 64 * 1024


def count_lines_ahead(file: IO[Any]) -> int:
    """Return how many lines a file has in the `LOOK_BYTES` beyond its buffered text.

    That is 0 for all but plain regular files, such as a pipe or a compressed file, and on
    Windows, which cannot read without moving the file's position.
    """
    binary = getattr(file, "buffer", file)
    if type(getattr(binary, "raw", None)) is not io.FileIO or binary.closed:
        return 0
    try:
        if sys.platform != "win32" and stat.S_ISREG(os.fstat(binary.fileno()).st_mode):
            return os.pread(binary.fileno(), LOOK_BYTES, binary.tell()).count(b"\n")
    except OSError:  # reading the file will tell the user
        pass
    return 0
