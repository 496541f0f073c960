"""Quotes what an engine wrote last, from the files that capture its descriptors 1 and 2.

A zero byte in such a file separates the text of different tasks.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence

from parallelz.system.files import read_at

QUOTED_LINES_COUNT = 5
QUOTED_LENGTH_MAX = 2000
RANK_LINES_COUNT = 12  # MPI adds up to eight of its own about a crash
READ_BYTES_MAX = 1024 * 1024

_KINDS = ("stdout", "stderr")

# After a crash, Open MPI, UCX and gfortran print dozens of these below the user's message.
_NATIVE_FRAME = re.compile(r"^(?:.*\[0x[0-9a-f]+\]| *#?\d+ +0x[0-9a-f]+ .*)$", re.MULTILINE)


def output_paths(prefix: str) -> list[str]:
    """Return the paths of an engine's captured output: `prefix` plus .stdout and .stderr."""
    return [f"{prefix}.{kind}" for kind in _KINDS]


def plain(data: bytes) -> bytes:
    """Remove the zero bytes that separate tasks in captured output, and normalize newlines."""
    return data.replace(b"\0", b"").replace(os.linesep.encode(), b"\n")


def last_text(file: int) -> str:
    """Return the end of the text that the last task of a dead engine has written to a file."""
    start = max(os.fstat(file).st_size - READ_BYTES_MAX, 0)
    data = read_at(file, READ_BYTES_MAX, start)
    return plain(data.rpartition(b"\0")[2]).decode("utf-8", "backslashreplace")


def quote(texts: Sequence[str], lines_count: int = QUOTED_LINES_COUNT) -> str:
    """Return the last lines of stdout and stderr, for an error; "" if there are none.

    `texts` has the stdout and then the stderr of a failed program or dead engine.
    """
    parts = []
    for name, text in zip(_KINDS, texts, strict=False):
        lines = [line.rstrip() for line in text.rstrip()[-QUOTED_LENGTH_MAX:].splitlines()]
        if last := list(filter(None, lines))[-lines_count:]:
            parts.append("\n    ".join([f"The last lines on {name}:", *last]))
    return "\n".join(parts)


def quote_of_rank(prefix: str) -> str:
    """Return the last lines that a dead MPI rank has printed, for an error message.

    Return "" if the rank has printed nothing.
    """
    texts = []
    for path in output_paths(prefix):
        try:
            with open(path, "rb") as file:
                texts.append(_NATIVE_FRAME.sub("", last_text(file.fileno())))
        except OSError:  # its host does not share this directory
            return f"Its last output is on its host, in {prefix}.*"
    quoted = quote(texts, RANK_LINES_COUNT)
    return quoted and f"{quoted}\nMore of its output is in {prefix}.*"
