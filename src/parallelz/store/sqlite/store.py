"""The default store: an SQLite file in the profile directory.

Records first go into the table `journal`, one row for any number of records. They become rows
of tasks when the recorder has time. By then most tasks have ended and need only one INSERT;
otherwise the end is an UPDATE. Because of write-ahead logging, readers such as `sqlite3` at a
prompt do not disturb the recorder. Transactions survive the death of any process; only a crash
of the machine can lose the last ones. The large items of maps are in `item_files`.

After an error that is not transient, the connection is closed, and the next call opens a new
one. A damaged file is moved aside first, and a deleted or replaced file is abandoned. Then the
current call raises a `DamageError`, and the next call creates a new file.
"""

from __future__ import annotations

import contextlib
import logging
import math
import os
import sqlite3
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from parallelz.options.history import HistoryOptions
from parallelz.protocol.buffers import Buffer
from parallelz.protocol.envelope import DECODE_ERRORS
from parallelz.protocol.messages import TaskOptions
from parallelz.store import record, shared_values
from parallelz.store.disk_budget import DiskBudget
from parallelz.store.interface import (
    DamageError,
    Journaled,
    RecordError,
    Run,
    Store,
    StoreError,
)
from parallelz.store.query import Condition
from parallelz.store.record import Record
from parallelz.store.slices import write
from parallelz.store.sqlite import item_usage, schema
from parallelz.store.sqlite.file import (
    Checkpointer,
    complaint_about_locks,
    open_for_writing,
)
from parallelz.store.sqlite.item_files import ItemFiles, files_of
from parallelz.store.sqlite.limits import SqlitePruning, delete_unused_functions, tighten
from parallelz.store.sqlite.tables import SqliteTables, add_functions
from parallelz.system import files
from parallelz.system.files import privacy

logger = logging.getLogger(__name__)

CACHE_SIZE_KIB = 32 * 1024
LOG_BYTES = 16 * 1024 * 1024  # a larger write-ahead log is moved into the file
VACUUM_PAGES = 2000
PROGRESS_STEPS = 1_000_000  # instructions of SQLite's virtual machine, about 10 ms

_NOWHERE = (0, 0)
_DAMAGE = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
_PASSING = (
    sqlite3.SQLITE_BUSY,
    sqlite3.SQLITE_LOCKED,
    sqlite3.SQLITE_FULL,
    sqlite3.SQLITE_INTERRUPT,
)
_REFUSALS = (
    sqlite3.DataError,
    sqlite3.IntegrityError,
    sqlite3.InterfaceError,
    OverflowError,
    UnicodeEncodeError,
)
_decode_entry = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode

_APPEND = "INSERT INTO journal (run, count, data, version, extent) VALUES (?, ?, ?, ?, ?)"
_JOURNAL = "SELECT number, run, count, data, version, extent FROM journal ORDER BY number"


class SqliteStore(Store):
    """The default database of the history: it records a cluster's tasks in an SQLite file.

    Parameters
    ----------
    path
        The file. It is created for its owner only. Its directory must exist.
    is_unpickled
        Whether the items of maps will be unpickled, so that their files must be the user's.

    Raises
    ------
    StoreError
        If it cannot be opened, or a newer parallelz has written it.
    DamageError
        If it was not a database. It has been moved aside.
    """

    has_journal = True
    journals_frames = True
    accepts_views = True

    def __init__(self, path: Path, *, is_unpickled: bool = True) -> None:
        self._path = path
        self._db: sqlite3.Connection | None = None
        self._log_path = Path(f"{path}-wal")
        self._place = self._log_place = _NOWHERE  # identities of the open files
        self._pruning = SqlitePruning()
        self._checkpointer = Checkpointer(path)
        self._files = ItemFiles(path, _check_access) if is_unpickled else ItemFiles(path)
        self._budget = DiskBudget.within(None)
        with self._failures():
            self._connected()

    # -- the file --------------------------------------------------------------------------

    def _connected(self) -> sqlite3.Connection:
        if self._db is not None:
            self._check_place()
            return self._db
        self._check_owner()
        db = open_for_writing(self._path)
        try:
            db.execute(f"PRAGMA cache_size = -{CACHE_SIZE_KIB}")
            add_functions(db)
            # Any Python function handles signals, which can end a long statement.
            db.set_progress_handler(lambda: 0, PROGRESS_STEPS)
            schema.prepare(db, self._path)
            db.execute("PRAGMA journal_mode = WAL")
            db.execute("PRAGMA synchronous = NORMAL")
            # Some builds overwrite freed pages, and so would write the whole journal twice.
            db.execute("PRAGMA secure_delete = FAST")
            self._limit_log(db)
            if self._run is not None:
                self._run_number = self._register(
                    SqliteTables(db, self._files.read), *self._run
                )
            db.execute("SELECT 1 FROM task_rows LIMIT 1")  # creates the write-ahead log
            self._place, self._log_place = _place_of(self._path), _place_of(self._log_path)
        except BaseException as error:
            db.close()
            if isinstance(error, sqlite3.Error) and (text := complaint_about_locks(self._path)):
                raise StoreError(text) from error
            raise
        self._pruning.forget_count()
        self._db = db
        return db

    def _check_owner(self) -> None:
        """Create the database file if it is missing; refuse one that others own or can change.

        Its content is unpickled, so they could run code as this user. The write-ahead log is
        checked, too, and made writable again if a reader has left it write-protected.
        """
        # Programs such as sqlite3 leave these write-protected if they read a protected history.
        for side in (self._log_path, Path(f"{self._path}-shm")):
            with contextlib.suppress(OSError):
                if os.access(self._path, os.W_OK) and not os.access(side, os.W_OK):
                    side.chmod(side.stat().st_mode | 0o200)
        for path, flags in ((self._path, os.O_CREAT), (self._log_path, 0)):
            try:
                descriptor = files.open_fd(path, flags | os.O_RDWR)
            except FileNotFoundError:
                if flags:
                    raise
                continue  # the log does not exist yet
            try:
                _check_access(path, descriptor)
            finally:
                os.close(descriptor)

    def _limit_log(self, db: sqlite3.Connection, *, is_hurried: bool = False) -> None:
        usual_bytes = min(LOG_BYTES, self._budget.log_bytes)
        nbytes = self._budget.log_bytes if is_hurried else usual_bytes
        (page_bytes,) = db.execute("PRAGMA page_size").fetchone()
        db.execute(f"PRAGMA wal_autocheckpoint = {nbytes // page_bytes}")
        db.execute(f"PRAGMA journal_size_limit = {usual_bytes}")

    def _check_place(self) -> None:
        """Close the database and raise DamageError if its file was deleted or replaced.

        Otherwise SQLite would keep writing to a file that nobody can find. The next call opens
        the path again, so recording continues.
        """
        if _place_of(self._path) == self._place:
            return
        self._disconnect()
        if _place_of(self._log_path) == self._log_place:
            # SQLite would apply the log of the old file to the new one.
            self._log_path.unlink()
        raise DamageError(
            f"{self._path} was deleted or replaced, so its records are gone; recording"
            " continues in a new file"
        )

    def _disconnect(self) -> None:
        self._checkpointer.wait()
        if self._db is not None:
            db, self._db = self._db, None
            db.close()

    @contextlib.contextmanager
    def _failures(self) -> Iterator[None]:
        try:
            yield
        except _REFUSALS as error:
            raise RecordError(f"{self._path}: {error}") from error
        except (sqlite3.Error, OSError) as error:
            text = f"{self._path}: {error}"
            code = getattr(error, "sqlite_errorcode", 0) & 0xFF
            if code in _DAMAGE:
                raise self._damaged(text) from error
            if code not in _PASSING:
                self._disconnect()
            raise StoreError(text) from error

    def _damaged(self, text: str) -> StoreError:
        """Move a corrupt database aside with its other files; return the error to raise.

        Recording can then continue in a new file. `text` describes the damage. The error is a
        DamageError that names the moved file, or a plain StoreError if moving has failed.
        """
        aside = _unused(self._path, "damaged")
        if not files.MOVES_OPEN_FILES:
            self._disconnect()
        try:
            for suffix in ("", "-wal", "-shm", "-journal"):
                with contextlib.suppress(FileNotFoundError):
                    os.rename(f"{self._path}{suffix}", f"{aside}{suffix}")
            self._move_item_files(aside)
        except OSError as error:
            return StoreError(
                f"{text}; move the file away, because this process cannot: {error}"
            )
        finally:
            # Only now, because SQLite does not touch a file that was moved.
            self._disconnect()
        return DamageError(
            f"{text}; the file was moved to {aside}, and recording continues in a new one"
        )

    def _move_item_files(self, aside: Path) -> None:
        for number, file in files_of(self._path).items():
            files.rename(file, Path(f"{aside}-items-{number}"))

    @contextlib.contextmanager
    def _tables(self, *, writes: bool = False) -> Iterator[SqliteTables]:
        with self._failures():
            db = self._connected()
            if writes:
                db.execute("BEGIN IMMEDIATE")
            with db:  # commits, or rolls back
                yield SqliteTables(db, self._files.read, self._run_number)
            if writes:
                self._check_place()

    def close(self) -> None:
        """Close the connection to the history's file, after any running checkpoint.

        Another process may use the file afterwards; on a network file system, it was locked out
        until then.
        """
        with self._failures():
            self._disconnect()

    # -- runs ------------------------------------------------------------------------------

    def begin_run(self, run: Run, now_s: float) -> int:
        """Remove the unused files of items that a killed recorder has left, then begin the run.

        All lives in one file count as those of the same cluster.
        """
        with self._tables() as tables:
            if files_of(self._path) and not tables.number("SELECT count(*) FROM runs"):
                # Their database was moved away, perhaps into an archive.
                self._move_item_files(aside := _unused(self._path, "former"))
                logger.warning("! the items of an earlier database are now %s-items-*", aside)
        self._remove_unused_files()  # what a killed recorder has left
        return super().begin_run(run, now_s)

    def settle_limits(self, wanted: HistoryOptions) -> HistoryOptions:
        """Return the history's limits to use now, and fit the journal and log sizes to them."""
        limits = super().settle_limits(wanted)
        self._budget = DiskBudget.within(limits.bytes_max)
        with self._failures():
            self._limit_log(self._connected())
        return limits

    # -- keeping ---------------------------------------------------------------------------

    def append(self, records: Sequence[msgspec.Raw], frames: Sequence[Buffer] = ()) -> None:
        """Append records to the journal as one entry; their `frames` go to an item file."""
        data = msgspec.msgpack.encode(records)
        with self._tables(writes=True) as tables:
            extent = None
            if frames:
                written = self._files.append(frames, self._budget.file_bytes)
                extent = msgspec.msgpack.encode(written)
            tables.execute(_APPEND, tables.run, len(records), data, record.VERSION, extent)

    def journaled(self, count_max: int, bytes_max: int = 2**63) -> Journaled | None:
        records: list[msgspec.Raw] = []
        frames: list[Buffer] = []
        entry_count = run = last = nbytes = 0
        with self._failures(), contextlib.closing(self._connected().cursor()) as cursor:
            for number, of_run, count, data, version, where in cursor.execute(_JOURNAL):
                if version > record.VERSION:
                    raise StoreError(
                        f"the journal in {self._path} has version {version}, which this"
                        " parallelz cannot read; update parallelz, or move the file away"
                    )
                extent = None if where is None else item_usage.decode_extent(where)
                nbytes += len(data) + (0 if extent is None else sum(extent.sizes))
                is_full = len(records) + count > count_max or nbytes > bytes_max
                if entry_count and (of_run != run or is_full):
                    break
                run, last = of_run, number
                entry_count += 1
                raws = _records_of(data)
                records += raws if version == record.VERSION else map(_upgraded, raws)
                if extent is not None:
                    frames += self._files.frames_in(extent)
        return Journaled(run, last, entry_count, records, frames) if entry_count else None

    def fold(self, journaled: Journaled, records: Sequence[Record]) -> None:
        with self._tables(writes=True) as tables:
            tables.run = journaled.run
            write(tables, records)
            tables.execute("DELETE FROM journal WHERE number <= ?", journaled.last)
        if journaled.frames:
            with _postponed():
                self._remove_unused_files()

    def hurry(self) -> None:
        """Let the write-ahead log grow, because moving it into the file waits for the disk.

        `rest` does the postponed work in the next pause.
        """
        self._checkpointer.is_due = True
        with self._failures():
            self._limit_log(self._connected(), is_hurried=True)

    def rest(self) -> bool:
        """Use a pause to do one step of the work on the write-ahead log that `hurry` put off.

        The first step begins to move the log into the database file, in a thread. When that has
        finished, a later call shortens the log and returns True. False means: call again.
        """
        if self._checkpointer.is_running:
            return False
        with self._failures():
            db = self._connected()
            if not self._checkpointer.is_due:
                _shorten_log(db)
                return True
            self._limit_log(db)
            self._checkpointer.start(db)
        return False

    # -- forgetting ------------------------------------------------------------------------

    def delete(self, condition: Condition) -> int:
        """Delete the matching tasks and shrink the files; return how many tasks there were."""
        count = super().delete(condition)
        with self._tables() as tables:
            budget = DiskBudget.within(self._pruning.size(tables))
        while self._give_up_a_file(budget.unused_bytes):
            pass
        with self._failures():
            self._checkpointer.wait()
            _give_back(self._connected())
        return count

    def cull(self, limits: HistoryOptions, now_s: float) -> int:
        """Delete some of the oldest tasks if the history exceeds its limits, and shrink it.

        A database that was created with version 1 of the tables cannot shrink.
        """
        with self._tables() as tables:
            is_full = self._pruning.size(tables) > (limits.bytes_max or math.inf)
        count = 0
        if is_full:
            with self._tables(writes=True) as tables:
                count = tighten(tables)  # first, because it loses nothing
                delete_unused_functions(tables)
                tables.delete_unused_values(shared_values.SEARCHED_BYTES_MIN)
        count = count or super().cull(limits, now_s)
        if count or is_full:
            self._shrink()
        return count + self._give_up_a_file(self._budget.unused_bytes)

    def _remove_unused_files(self) -> None:
        with self._tables(writes=True) as tables, contextlib.suppress(OSError):
            item_usage.remove_unused(tables, self._files)

    def _give_up_a_file(self, unused_bytes_max: int) -> bool:
        """Remove unused files of large items, or else empty and remove the least used one.

        Partly used files stay while they waste at most `unused_bytes_max` together. Return
        whether the chosen file is gone.
        """
        with self._tables() as tables:
            number = item_usage.sparsest(tables, self._files, unused_bytes_max)
            if number is None:
                return False
            is_used = tables.number("SELECT count(*) FROM item_files WHERE file = ?", number)
        self._remove_unused_files()  # first, because the disk may be full
        if is_used:
            with _postponed():
                self._move_items(number)
        with self._failures():
            return number not in self._files.numbers()

    def _move_items(self, number: int) -> None:
        """Copy the items still in use from the file `number` to a newer one, and delete it.

        This frees the room of its unused items. The copies and their rows are synced to the
        disk first, so that even a power failure loses nothing.
        """
        with self._failures():
            self._connected().execute("PRAGMA synchronous = FULL")
            try:
                with self._tables(writes=True) as tables:
                    item_usage.move_items(tables, self._files, number, self._budget.file_bytes)
            finally:
                self._connected().execute("PRAGMA synchronous = NORMAL")
            self._files.remove([number])

    def _shrink(self) -> None:
        """Give some free pages back, except those that the journal's items may soon fill.

        The file shrinks by moving its last pages, which writes the latest data once more.
        """
        with self._tables() as tables:
            awaited_bytes = min(item_usage.journal_bytes(tables), self._budget.step_bytes)
            awaited_count = awaited_bytes // tables.number("PRAGMA page_size")
            count = min(tables.number("PRAGMA freelist_count") - awaited_count, VACUUM_PAGES)
        if count > 0:
            with self._failures():
                # As a script, because `execute` would stop after the first page.
                self._connected().executescript(f"PRAGMA incremental_vacuum({count})")


@contextlib.contextmanager
def _postponed() -> Iterator[None]:
    """Log a StoreError from a block that frees disk space, instead of raising it.

    Recording need not fail for that, because the next `cull` tries again. A DamageError, which
    means that the database is corrupt or gone, is still raised.
    """
    try:
        yield
    except DamageError:
        raise
    except StoreError as error:
        logger.info("= the files of items cannot shrink now: %s", error)


def _check_access(path: Path, descriptor: int) -> None:
    """Raise StoreError if other users own a file or can change it.

    Its content is unpickled, so they could run code as this user.
    """
    access = privacy.access_of(descriptor)
    if not access.has_trusted_owner:
        raise StoreError(
            f"{path} belongs to another user ({access.owner}), who could make this"
            " process run any code; move the file away"
        )
    if access.others_may_write:
        raise StoreError(
            f"other users can change {path} and so make this process run any code;"
            " move the file away or, if you trust its content, run"
            f" {privacy.command_to_close(path)}"
        )


def _shorten_log(db: sqlite3.Connection) -> None:
    """Truncate the write-ahead log now, with a write that changes nothing.

    The first write after a checkpoint does this slow work, which would otherwise delay a
    task's.
    """
    with contextlib.suppress(sqlite3.OperationalError), db:  # the next record reports errors
        db.execute("BEGIN IMMEDIATE")
        (version,) = db.execute("PRAGMA user_version").fetchone()
        db.execute(f"PRAGMA user_version = {version}")


def _give_back(db: sqlite3.Connection) -> None:
    """Return free pages of the file to the disk, as far as possible."""
    free_count = math.inf
    while 0 < (left_count := db.execute("PRAGMA freelist_count").fetchone()[0]) < free_count:
        free_count = left_count
        db.executescript(f"PRAGMA incremental_vacuum({VACUUM_PAGES})")
    db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()


def _place_of(path: Path) -> tuple[int, int]:
    """Return the device and inode of a file, or (0, 0) if it does not exist."""
    try:
        status = path.stat()
    except FileNotFoundError:
        return _NOWHERE
    return status.st_dev, status.st_ino


def _unused(path: Path, kind: str) -> Path:
    """Return an unused path beside `path`, to move a database or its item files aside.

    `kind` says why they are moved, and the time follows, as in
    ``tasks.db.damaged-20260102T030405Z``.
    """
    name = first = f"{path.name}.{kind}-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}"
    count = 1
    while path.with_name(name).exists():
        count += 1
        name = f"{first}-{count}"
    return path.with_name(name)


def _records_of(data: bytes) -> list[msgspec.Raw]:
    try:
        return _decode_entry(data)
    except DECODE_ERRORS:
        return [msgspec.Raw(data)]  # will be reported and dropped as an invalid record


def _upgraded(raw: msgspec.Raw) -> msgspec.Raw:
    """Return a record of an earlier version, which a killed cluster has left, in today's form.

    Since then, messages have only gained fields, except that the first release had the label
    and the tags of direct tasks in place of their options, and that before version 3 the range
    of a map had no tag.
    """
    with contextlib.suppress(*DECODE_ERRORS):  # will be reported as an invalid record
        match msgspec.msgpack.decode(raw):
            case [kind, client, ["SubmitDirect", *call, str(label), tags], *rest]:
                message = ["SubmitDirect", *call, TaskOptions(label=label, tags=tags)]
                return msgspec.Raw(msgspec.msgpack.encode([kind, client, message, *rest]))
            case [_, _, ["SubmitMap", _, _, _, dict() as calls, *_], *_] as fields:
                calls["type"] = "RangeCalls"
                return msgspec.Raw(msgspec.msgpack.encode(fields))
            case _:
                pass
    return raw
