"""The command ``ipclusterz dashboard``, running beside a test."""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections.abc import Iterable, Iterator

COMMAND = (sys.executable, "-m", "parallelz.cli.ipclusterz", "dashboard", "--no-browser")


def address_in(lines: Iterable[str]) -> str:
    """Read what the command prints until it has named its address; return that."""
    return next(line.split()[-1] for line in lines if line.startswith("The dashboard is at"))


@contextlib.contextmanager
def running_dashboard(*options: str) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Yield the process and the address of a new dashboard."""
    command = [*COMMAND, "--port=0", *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process, address_in(process.stdout or ())
        finally:
            process.terminate()
