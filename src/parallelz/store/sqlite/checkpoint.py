"""Moves the write-ahead log into the database while recording continues.

A checkpoint waits for the disk, which may take seconds after a large map. In the recorder's own
thread, that would delay all records and queries.
"""

from __future__ import annotations

import contextlib
import sqlite3
import threading
from pathlib import Path

from parallelz.store.sqlite.file import open_for_checkpoint

_CHECKPOINT = "PRAGMA wal_checkpoint(PASSIVE)"


class Checkpointer:
    """Runs one checkpoint at a time, in a thread with connections of its own."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._thread: threading.Thread | None = None

    def start(self, writer: sqlite3.Connection) -> None:
        """Begin a checkpoint unless one runs; use `writer` if it has the file to itself."""
        if self._thread is not None and self._thread.is_alive():
            return
        if writer.execute("PRAGMA locking_mode").fetchone() == ("exclusive",):
            writer.execute(_CHECKPOINT).fetchall()
            return
        connections = open_for_checkpoint(self._path), open_for_checkpoint(self._path)
        self._thread = threading.Thread(target=_run, args=connections, name="checkpoint")
        self._thread.start()

    def wait(self) -> None:
        """Wait until no checkpoint is running."""
        if self._thread is not None:
            self._thread.join()


def _run(db: sqlite3.Connection, reader: sqlite3.Connection) -> None:
    # After an error the log keeps its content, and the writer reports what is wrong.
    with contextlib.closing(db), contextlib.closing(reader), contextlib.suppress(sqlite3.Error):
        # SQLite before 3.51.3 can corrupt the file if the writer restarts the log just as a
        # checkpoint begins: https://sqlite.org/wal.html#walresetbug. An open read transaction
        # blocks the restart or, if the log has been moved already, the checkpoint.
        reader.execute("BEGIN")
        reader.execute("PRAGMA user_version").fetchall()
        db.execute(_CHECKPOINT).fetchall()
