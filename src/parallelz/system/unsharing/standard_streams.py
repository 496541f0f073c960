"""Makes the program's objects for stdout and stderr usable in the forks of a map.

Workers get streams of their own, but log handlers and default arguments still have these.
"""

from __future__ import annotations

import contextlib
import io
import sys
from typing import Any

from parallelz.system.output.pipes import PipeWriter, unbuffered
from parallelz.system.output.streams import unbuffer_c_stdout

_renewed: list[Any] = []
_replaced: list[object] = []  # one that is dropped would close its descriptor


def renew() -> None:
    """Initialize the inherited streams again, without the text that they have buffered.

    The program writes that text itself. The streams also get new locks, because a thread of the
    program may have held the old ones at the fork.
    """
    unbuffer_c_stdout(drops_text=True)
    inherited: list[Any] = [sys.__stdout__, sys.__stderr__, sys.stdout, sys.stderr]
    for stream in inherited:
        with contextlib.suppress(OSError, ValueError):  # it is closed, or has no descriptor
            if type(stream) is io.TextIOWrapper and stream.fileno() in (1, 2):
                _renew(stream)
    # The program passes all output of workers to its replacement, such as a tee. If a log
    # handler also wrote to that here, the tee's file would get each record twice.
    for replacement, fd in ((sys.stderr, 2), (sys.stdout, 1)):
        if type(replacement) is not io.TextIOWrapper:
            # Not the `write` of the original stream, which may be detached.
            with contextlib.suppress(TypeError, OSError):  # it is None, has slots, or is closed
                vars(replacement)["write"] = unbuffered(fd).write


def _renew(stream: Any) -> None:  # noqa: ANN401 - a TextIOWrapper
    buffer: Any = PipeWriter(stream.fileno())
    buffer.name = getattr(stream, "name", buffer.name)
    _replaced.append(getattr(stream.buffer, "raw", stream.buffer))
    if type(stream.buffer) is io.BufferedWriter:
        io.BufferedWriter.__init__(stream.buffer, buffer)
        buffer = stream.buffer
    stream.__init__(buffer, "utf-8", "backslashreplace", line_buffering=True)
    _renewed.append(stream)


def flush() -> None:
    """Flush the renewed streams, which the exit of a fork does not."""
    for stream in _renewed:
        with contextlib.suppress(OSError, ValueError):
            stream.flush()
