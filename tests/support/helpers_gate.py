"""A task that runs until the test lets it end, however slow the machine is."""

from __future__ import annotations

import time
from pathlib import Path


def wait_at(gate: Path) -> None:
    """Return when the file `gate` exists."""
    while not gate.exists():
        time.sleep(0.005)
