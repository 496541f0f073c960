"""Tasks that note their starts, and run until the test lets them end.

Engines import this module, so it must load quickly: without pytest.
"""

from __future__ import annotations

import time
from collections import Counter
from pathlib import Path


def wait_at(gate: Path) -> None:
    """Return when the file `gate` exists."""
    while not gate.exists():
        time.sleep(0.005)


def append(log: Path, text: str) -> None:
    """Add to a file. On Windows, plain appends of several processes overwrite each other."""
    from parallelz.system.files.file_locks import locked

    with open(log, "ab", buffering=0) as file, locked(file.fileno()):
        file.write(text.encode())


def note_start(log: Path, number: int) -> None:
    append(log, f"{number}\n")


def starts_in(log: Path) -> Counter[int]:
    return Counter(map(int, log.read_text().split())) if log.exists() else Counter()
