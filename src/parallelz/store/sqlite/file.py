"""Opens an SQLite history in a way that is safe on its file system.

The index of a write-ahead log is shared memory, which does not work between hosts. So on a
network file system, the recorder keeps the file to itself, with the index in its own memory.
Readers must ask the controller while a cluster runs, and need no index afterwards.
"""

from __future__ import annotations

import contextlib
import errno
import os
import sqlite3
import threading
from pathlib import Path

from parallelz.system.files import open_fd
from parallelz.system.files.file_locks import is_network_locked
from parallelz.system.files.mounts import mount_of
from parallelz.system.files.paths import SQLITE_WITHOUT_LOCKS, file_uri
from parallelz.system.processes.locks import lock_of_process

BUSY_TIMEOUT_S = 2.0  # how long a call waits for another process that keeps the file locked

_CHECKPOINT = "PRAGMA wal_checkpoint(PASSIVE)"


def open_for_writing(path: Path) -> sqlite3.Connection:
    """Connect to the existing SQLite file of a history, in order to record tasks in it."""
    db = _connect(path, "mode=rw")
    if mount_of(path).is_network:
        db.execute("PRAGMA locking_mode = EXCLUSIVE")
    return db


def complaint_about_locks(path: Path) -> str:
    """Return an error message if the file system of `path` has no locks, and otherwise "".

    SQLite needs locks, but only says that the database "is locked", which misleads the user.
    Writing without locks is no way out: after a restart, two recorders can overlap.

    No connection may be open, because closing the file ends all its locks in this process.
    """
    try:
        with open(path, "r+b", buffering=0, opener=open_fd) as file:
            is_network_locked(file.fileno())
    except OSError as error:
        if error.errno in (errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP):
            return (
                f"SQLite needs file locks, and the file system of {path} has none"
                f" ({error.strerror}). Start the cluster with profile_dir= on another file"
                ' system, or with store="memory" or a PostgreSQL address as the store'
            )
    return ""


def open_for_reading(path: Path) -> sqlite3.Connection:
    """Connect to an SQLite history for queries, in a way that is safe on its file system.

    The file may be write-protected. On a network file system, the process that records it must
    have ended, because SQLite's write-ahead log does not work between hosts.
    """
    real = path.resolve()
    if not (os.access(real, os.W_OK) and os.access(real.parent, os.W_OK)):
        return _open_protected(real)
    if not mount_of(path).is_network:
        return _connect(path, "mode=rw")  # mode=ro would leave the write-ahead log behind
    with lock_of_process("recovering a history"):
        if Path(f"{real}-wal").exists() or Path(f"{real}-journal").exists():
            # The recorder was killed. This leaves the file with just its complete transactions.
            with contextlib.closing(open_for_writing(path)) as db:
                db.execute("PRAGMA user_version")
    return _connect(path, "immutable=1")


def _open_protected(path: Path) -> sqlite3.Connection:
    """Connect to a write-protected history without creating a file beside it.

    Such a file would be write-protected, too, and keep the next cluster from recording.
    """
    if Path(f"{path}-journal").exists():  # of 0.3.0; the file may be half written
        raise sqlite3.OperationalError(
            "its cluster is stopping, or was killed while it stopped; in the latter case, copy"
            f" all files named {path.name}* and make the copies writable"
        )
    if not Path(f"{path}-wal").exists():
        return _connect(path, "immutable=1")
    if Path(f"{path}-shm").exists() and not mount_of(path).is_network:
        return _connect(path, "mode=ro")  # its recorder may be running, as another user
    db = _connect(path, f"mode=ro&vfs={SQLITE_WITHOUT_LOCKS}")
    db.execute("PRAGMA locking_mode = EXCLUSIVE")  # keeps the index of the log in memory
    return db


def _connect(
    path: Path, parameters: str, *, is_for_this_thread: bool = True
) -> sqlite3.Connection:
    address = f"{file_uri(path)}?{parameters}"
    db = sqlite3.connect(
        address,
        uri=True,
        timeout=BUSY_TIMEOUT_S,
        isolation_level=None,
        check_same_thread=is_for_this_thread,
    )
    db.execute("PRAGMA fullfsync = ON")  # on macOS, a plain sync may not survive a power loss
    return db


class Checkpointer:
    """Moves the write-ahead log into the file, in a thread with connections of its own.

    A checkpoint waits for the disk, which may take seconds after a large map. In the recorder's
    own thread, that would delay all records and queries. On a network file system it must run
    there anyway; see `start`.

    Attributes
    ----------
    is_due
        Whether a checkpoint is needed. It still is after one that a reader has held back.
    """

    def __init__(self, path: Path) -> None:
        self.is_due = True
        self._path = path
        self._thread: threading.Thread | None = None

    @property
    def is_running(self) -> bool:
        """Whether a checkpoint is under way; then no other may `start`."""
        return self._thread is not None and self._thread.is_alive()

    def start(self, writer: sqlite3.Connection) -> None:
        """Begin to move the write-ahead log into the database file, in a thread.

        If the connection `writer` has locked out all others, it does the work itself, at once.
        """
        self.is_due = False
        if writer.execute("PRAGMA locking_mode").fetchone() == ("exclusive",):
            writer.execute(_CHECKPOINT).fetchall()
            return
        connections = [
            _connect(self._path, "mode=rw", is_for_this_thread=False) for _ in range(2)
        ]
        self._thread = threading.Thread(target=self._run, args=connections, name="checkpoint")
        self._thread.start()

    def _run(self, *connections: sqlite3.Connection) -> None:
        if _checkpoint(*connections):
            self.is_due = True

    def wait(self) -> None:
        """Wait until the thread has finished moving the write-ahead log into the database.

        Call this before closing or shrinking the database, because that thread has connections
        of its own.
        """
        if self._thread is not None:
            self._thread.join()


def _checkpoint(db: sqlite3.Connection, reader: sqlite3.Connection) -> int:
    """Move the write-ahead log into the file; return how many pages readers have held back.

    If there are any, another checkpoint is needed. `db` does the work, while `reader` holds a
    read transaction that avoids a bug of SQLite. Both are closed afterwards. An error gives 0.
    """
    # After an error the log keeps its content, and the writer reports what is wrong.
    with contextlib.closing(db), contextlib.closing(reader), contextlib.suppress(sqlite3.Error):
        # SQLite before 3.51.3 can corrupt the file if the writer restarts the log just as a
        # checkpoint begins: https://sqlite.org/wal.html#walresetbug. An open read transaction
        # blocks the restart or, if the log has been moved already, the checkpoint.
        reader.execute("BEGIN")
        reader.execute("PRAGMA user_version").fetchall()
        ((_, count, moved_count),) = db.execute(_CHECKPOINT).fetchall()
        return int(count - moved_count)
    return 0
