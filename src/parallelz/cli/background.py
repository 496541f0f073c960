"""Moves a command to the background, detached from its terminal.

The command forks before it has any thread, socket or child process. The new process shares the
terminal until the start has succeeded. So errors appear in the terminal, and the original
process returns the right exit status.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path

from parallelz.system.streams import redirect

READY = b"ready\n"


def enter() -> Callable[[Path], None]:
    """Continue in a new background process, while the original one waits and exits.

    Returns
    -------
    callable
        Call it after a successful start, with a log file for all further output. Then the
        original process exits with status 0. If the new process ends earlier, the original one
        exits with the same status.

    Raises
    ------
    SystemExit
        In the original process, at its end.
    KeyboardInterrupt
        In the original process, if it is interrupted. The new process has been ended.
    """
    reader, writer = os.pipe()
    sys.stdout.flush()
    sys.stderr.flush()
    pid = os.fork()
    if pid:
        os.close(writer)
        raise SystemExit(_wait_for(pid, reader))
    os.close(reader)
    os.setsid()

    def leave(log: Path) -> None:
        sys.stdout.flush()
        sys.stderr.flush()
        redirect(0)
        redirect(1, 2, path=log, flags=os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        os.write(writer, READY)
        os.close(writer)

    return leave


def _wait_for(pid: int, reader: int) -> int:
    """Wait until the process is ready or has ended; return the exit status."""
    try:
        if os.read(reader, len(READY)):
            return 0
        _, status = os.waitpid(pid, 0)
    except KeyboardInterrupt:
        os.kill(pid, signal.SIGTERM)
        os.waitpid(pid, 0)
        raise
    finally:
        os.close(reader)
    code = os.waitstatus_to_exitcode(status)
    return code if code >= 0 else 128 - code
