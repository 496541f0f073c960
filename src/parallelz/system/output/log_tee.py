"""Log files: copies the log of a foreground process to one, and reads their ends."""

from __future__ import annotations

import io
import logging
import sys
from pathlib import Path
from typing import TextIO

from parallelz.system.files import open_fd

LOG_LINES_SHOWN = 15
"""How many log lines to show when a process ends unexpectedly."""

logger = logging.getLogger(__name__)

LOG_FORMAT = "%(asctime)s %(process)d %(levelname).1s %(name)s: %(message)s"


class _LogCopy(logging.StreamHandler[TextIO]):
    def handleError(self, record: logging.LogRecord) -> None:
        """Ignore a failed write, as on a full disk, because the terminal has the line."""


def copy_log(path: Path, *names: str) -> None:
    """Copy the records of these loggers to a file; without a name, those of all loggers."""
    try:
        path.parent.mkdir(mode=0o700, exist_ok=True)
        file = open(path, "a", encoding="utf-8", opener=open_fd)  # noqa: SIM115
    except OSError as error:
        logger.warning("the log %s cannot be written, so it is only here: %s", path, error)
        return
    copy = _LogCopy(file)
    copy.setFormatter(logging.Formatter(LOG_FORMAT))
    for name in names or ("",):
        logging.getLogger(name).addHandler(copy)


def treat_stderr_as_log() -> None:
    """Write UTF-8 to the standard error whatever the locale, because it leads to a log file."""
    if isinstance(sys.stderr, io.TextIOWrapper):
        sys.stderr.reconfigure(encoding="utf-8", errors="backslashreplace")


def last_lines(log: Path, *, line_count: int = LOG_LINES_SHOWN) -> str:
    try:
        with log.open("rb") as file:
            size = file.seek(0, 2)
            file.seek(max(0, size - 400 * line_count))
            text = file.read().decode(errors="replace")
    except OSError:
        return ""
    return "\n".join(text.rstrip().splitlines()[-line_count:])
