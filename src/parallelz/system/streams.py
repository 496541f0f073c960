"""Writes to `sys.stdout` and `sys.stderr`, whatever the program has put there.

Many programs replace them by an object that also writes a log file, and that has no methods but
`write` and perhaps `flush`. In a process without a console, they are None.
"""

from __future__ import annotations

import sys


def write(kind: str, text: str) -> None:
    """Write a string to "stdout" or "stderr" and flush it, if the program has this stream."""
    stream = sys.stderr if kind == "stderr" else sys.stdout
    if stream is not None:
        stream.write(text)
        getattr(stream, "flush", bool)()


def is_terminal() -> bool:
    """Return whether stderr is a terminal."""
    return bool(getattr(sys.stderr, "isatty", bool)())
