"""Moves a command to the background, detached from its terminal.

The command forks before it has any thread, socket or child process. Where that is not safe, it
runs again as a program. The new process prints to the terminal until the start has succeeded.
So errors appear there, and the original process returns the right exit status.
"""

from __future__ import annotations

import contextlib
import io
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import BinaryIO, TextIO, cast

from parallelz.system.output.streams import redirect
from parallelz.system.processes import children
from parallelz.system.processes.commands import module_command
from parallelz.system.processes.forks import FORKS_SAFELY, flush_streams, fork
from parallelz.system.processes.process_groups import lead_session
from parallelz.system.processes.process_signals import send_signal

READY = b"ready\n"
_READY_VARIABLE = "PARALLELZ_READY_PIPE"  # marks the program that runs the command again
_WAIT_S = 60.0
_LAST_OUTPUT_S = 1.0  # a program that it has started may keep its output open


def enter(argv: Sequence[str]) -> Callable[[Path], None]:
    """Continue in a new background process, while the original one waits and exits.

    Parameters
    ----------
    argv
        The arguments of ``ipclusterz``.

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
    writer = _fork() if FORKS_SAFELY else _run_again(argv)

    def leave(log: Path) -> None:
        sys.stdout.flush()
        sys.stderr.flush()
        redirect(0)
        redirect(1, 2, path=log, flags=os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        os.write(writer, READY)
        os.close(writer)

    return leave


def _fork() -> int:
    """Fork a background process; the original one waits until that is ready, and exits.

    Only the new process returns. It gets the descriptor of a pipe, to which it must write
    `READY` once the cluster has started.
    """
    reader, writer = os.pipe()
    flush_streams()
    if pid := fork():
        os.close(writer)
        raise SystemExit(_wait_for(pid, reader))
    os.close(reader)
    lead_session()
    return writer


def _run_again(argv: Sequence[str]) -> int:
    """Start this command again as a background program, on systems where a fork is not safe.

    The original process copies the new one's output to the terminal until that is ready, and
    then exits. The new process reaches this function too, and returns as from `_fork`.
    """
    if number := os.environ.pop(_READY_VARIABLE, ""):
        for stream in (sys.stdout, sys.stderr):
            cast("io.TextIOWrapper", stream).reconfigure(encoding="utf-8", errors=stream.errors)
        return children.inherited_file(int(number))
    reader, writer = os.pipe()
    process = children.start(
        [*module_command("parallelz.cli.ipclusterz"), *argv],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        variables={_READY_VARIABLE: str(children.number_for_child(writer))},
        files=[writer],
        apart="daemon",
    )
    os.close(writer)
    pairs = (process.stdout, sys.stdout), (process.stderr, sys.stderr)
    copiers = [threading.Thread(target=_copy, args=pair, daemon=True) for pair in pairs]
    for copier in copiers:
        copier.start()
    try:
        raise SystemExit(_wait_for(children.keep_by_pid(process), reader))
    finally:
        for copier in copiers:
            copier.join(_LAST_OUTPUT_S)


def _copy(pipe: BinaryIO, stream: TextIO) -> None:
    with io.TextIOWrapper(pipe, "utf-8", "replace") as lines:
        stream.writelines(lines)


def _wait_for(pid: int, reader: int) -> int:
    """Wait until the background process `pid` is ready or has ended; return our exit status."""
    try:
        while not children.wait_for_pipe(reader, _WAIT_S):
            pass
        if os.read(reader, len(READY)):
            return 0
        end = children.reap(pid, waits=True)
    except KeyboardInterrupt:
        with contextlib.suppress(ProcessLookupError):
            send_signal(pid, signal.SIGTERM)
        children.reap(pid, waits=True)
        raise
    finally:
        os.close(reader)
    assert end is not None
    return end.code if end.code >= 0 else 128 - end.code
