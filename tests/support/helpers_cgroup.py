"""Runs a script in a real, small memory cgroup below that of the tests."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from parallelz.system.machine.cgroups import MEMBERSHIP, ROOT, enclosing, text_in

TIMEOUT_S = 120


def run_limited(script: Path, nbytes: int) -> subprocess.CompletedProcess[str]:
    """Run a script that may use so much memory, together with all that it starts."""
    with _cgroup(nbytes) as members:
        command = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', members, sys.executable, script]
        return subprocess.run(
            command,
            cwd=script.parent,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )


@contextlib.contextmanager
def _cgroup(nbytes: int) -> Iterator[Path]:
    own, is_version_1 = _own_cgroup()
    group = own / f"parallelz-test-{os.getpid()}"
    try:
        group.mkdir()
    except OSError as error:
        pytest.skip(f"cannot create a cgroup: {error}")
    try:
        limit = group / ("memory.limit_in_bytes" if is_version_1 else "memory.max")
        swap = group / ("memory.swappiness" if is_version_1 else "memory.swap.max")
        if not limit.exists():
            pytest.skip("this cgroup does not offer the memory controller to its children")
        limit.write_text(str(nbytes))
        if swap.exists():
            swap.write_text("0")
        yield group / "cgroup.procs"
    finally:
        _remove(group)


def _own_cgroup() -> tuple[Path, bool]:
    for directory, is_version_1 in enclosing("memory", ROOT, MEMBERSHIP):
        if str(os.getpid()) in text_in(directory / "cgroup.procs").split():
            return directory, is_version_1
    pytest.skip("there is no memory cgroup")


def _remove(group: Path) -> None:
    kill_s = time.monotonic() + 10  # a cluster whose program is gone cleans up by itself
    while pids := text_in(group / "cgroup.procs").split():
        for pid in filter(None, map(int, pids)) if time.monotonic() > kill_s else ():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.05)
    group.rmdir()
