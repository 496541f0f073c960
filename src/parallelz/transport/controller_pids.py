"""Lets a client on the controller's host find out that the controller will never be back.

A launched controller leaves a note in the cluster's private directory. It names the controller
and its parent, which is the only process that restarts it.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import msgspec

from parallelz.system.processes.pids import is_alive, process_started
from parallelz.transport.security import write_private

_NAME = "controller-pids.json"


def note_pids(runtime_dir: Path) -> None:
    """Write the pids of this controller and its parent into the cluster's private directory."""
    with contextlib.suppress(OSError):  # the disk is full: it can run all the same
        (runtime_dir / _NAME).unlink(missing_ok=True)  # so an outdated note never stays
        pids = {pid: process_started(pid) for pid in (os.getpid(), os.getppid())}
        write_private(runtime_dir / _NAME, msgspec.json.encode(pids))


def have_ended(runtime_dir: Path) -> bool:
    """Return whether the controller and its parent are both known to have ended."""
    try:
        pids = msgspec.json.decode((runtime_dir / _NAME).read_bytes(), type=dict[int, str])
    except OSError, msgspec.DecodeError:
        return False
    return not any(is_alive(pid, started) for pid, started in pids.items())
