"""Lets a supervisor see the stack of an engine that cannot answer while a call holds the GIL.

On a signal, the engine's `faulthandler` writes the stack of its main thread to memory that both
processes share. This needs neither the GIL nor the right to trace processes. Nothing else is
read, because the stacks of other threads might change meanwhile.

A second signal marks the end of the dump, because its handler runs afterwards.
"""

from __future__ import annotations

import contextlib
import faulthandler
import os
import re
import signal

from parallelz.engine.crash_log.log import SPARE_START, CrashLog
from parallelz.engine.stacks import StackTable, calls_in_task
from parallelz.protocol.answers import Stacks

DUMP_SIGNAL = signal.SIGWINCH
"""Asks for the stack. It is ignored by default, so it ends no process that does not know it."""

DUMP_TIMEOUT_S = 2.0
CHECK_PERIOD_S = 0.01  # the supervisor polls, because nothing notifies it of a write
DUMP_BYTES_MAX = 256 * 1024
HOLDS_GIL = (
    "its other threads do not answer, probably because a call in a library holds the GIL, the"
    " lock of Python"
)

_HEADER = b"Stack (most recent call first):\n"
_CALL = re.compile(r'  File "(.*)", line (\d+) in (.*)')


def serve_dumps(started: CrashLog) -> None:
    """Write the stack of this process to the memory of `started` at each `DUMP_SIGNAL`."""
    faulthandler.register(DUMP_SIGNAL, started.fd, all_threads=False)


class StackDump:
    """The stack of one engine, from the first signal until it arrives or times out.

    Attributes
    ----------
    request_keys
        The requests that it answers.
    """

    def __init__(self, pid: int, started: CrashLog, now_s: float) -> None:
        self.request_keys: list[str] = []
        self._pid = pid
        self._fd = started.fd
        self._give_up_s = now_s + DUMP_TIMEOUT_S
        self._has_begun = False
        os.ftruncate(self._fd, SPARE_START)
        os.lseek(self._fd, SPARE_START, os.SEEK_SET)  # the engine has the same file position
        self._signal()

    def _signal(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(self._pid, DUMP_SIGNAL)

    def look(self, now_s: float) -> Stacks | None:
        """Return the stack, or None if it has not arrived yet."""
        text = os.pread(self._fd, DUMP_BYTES_MAX, SPARE_START)
        if text and not self._has_begun:
            self._has_begun = True
            self._signal()
        end = text.find(_HEADER, 1)
        if end >= 0:
            return parse_dump(text[:end], HOLDS_GIL)
        return parse_dump(text, self._state()) if now_s >= self._give_up_s else None

    def _state(self) -> str:
        """Return the system's state of an unresponsive process."""
        import psutil  # slow to import, and seldom needed

        try:
            status = psutil.Process(self._pid).status()
        except psutil.NoSuchProcess:
            return "its process has ended"
        except (psutil.Error, OSError):  # or no more files can be opened
            return "its process does not react to signals"
        if status == psutil.STATUS_STOPPED:
            return (
                f"its process was stopped by a signal; `kill -CONT {self._pid}` on its host"
                " lets it go on"
            )
        if status == psutil.STATUS_DISK_SLEEP:
            return "its process waits for a disk or a network file system"
        return f"its process does not react to signals (state: {status})"


def parse_dump(text: bytes, remark: str) -> Stacks:
    """Parse the output of `faulthandler` for one thread."""
    calls = [
        (found[1], int(found[2]), found[3])
        for line in text.decode("ascii", "replace").splitlines()
        if (found := _CALL.fullmatch(line))
    ]
    calls.reverse()
    table = StackTable()
    # The outermost calls of a deep stack are missing, and with them ours.
    inner = calls_in_task(calls) or (calls if b"  ...\n" in text else [])
    if inner:
        table.add("", inner, 0.0)
    return table.stacks(remark=remark)
