"""Gives each worker its own position in the program's files, and saves or reports writes."""

from __future__ import annotations

import contextlib
import gc
import io
import os
from collections.abc import Callable, Iterable
from functools import cache, partial
from pathlib import Path
from typing import Any, NoReturn

from parallelz.system.files import read_at
from parallelz.system.unsharing.descriptors import OpenDescriptor, describe
from parallelz.system.unsharing.kinds import imported, instances
from parallelz.system.unsharing.writers import (
    LAYERS,
    SharedWriter,
    flush_before_fork,
    plain_files,
)

_COMPRESSED = (
    "gzip.GzipFile",
    "bz2.BZ2File",
    "lzma.LZMAFile",
    "compression.zstd.ZstdFile",
    "zipfile._ZipWriteFile",
)
_ZIP = "zipfile.ZipFile"
_DATABASE = "sqlite3.Connection"
_SQLITE_HEADER = b"SQLite format 3\0"
_SQLITE_SUFFIXES = ("-journal", "-wal", "-shm")

WRITING_ADVICE = "Return the data from the function, and write it after the map"


def kinds() -> tuple[type, ...]:
    """Return the classes of the objects that `OpenFiles` needs."""
    return (*LAYERS, *imported(*_COMPRESSED, _ZIP, _DATABASE))


class OpenFiles:
    """The files of the program. Creating this flushes them.

    Attributes
    ----------
    descriptors
        All but those that lead to the standard output or error, which stay shared.
    native_outputs
        The files that compiled libraries may write. Only their dates reveal a write.
    has_binary_output
        Whether a binary Python file is open only for writing.
    """

    def __init__(self, objects: list[Any], fds: Iterable[int]) -> None:
        self._objects = objects
        self._plain = plain_files(objects)
        for layers in self._plain.values():
            flush_before_fork(layers)
        self.descriptors = {
            fd: each
            for fd, each in describe(fds).items()
            if not (each.is_same_file_as(1) or each.is_same_file_as(2))
        }
        written = {raw.fileno() for raw in self._plain if not raw.closed}
        self._others = [
            each
            for each in self.descriptors.values()
            if each.is_regular and each.fd not in written
        ]
        self.native_outputs = list(filter(_is_output, self._others))
        tops = (layers[0] for layers in self._plain.values())
        self.has_binary_output = io.BufferedWriter in map(type, tops)

    def begin_worker(self, warn: Callable[[str], object]) -> list[Callable[[], object]]:
        """Separate this fork's files; return the functions to call after each task."""
        warn = cache(warn)
        for file in self._others:
            if file.is_readable and file.is_open():
                file.reopen(file.position)
        after_task: list[Callable[[], object]] = []
        for raw, layers in self._plain.items():
            if raw.closed or layers[-1] is not raw:
                continue
            found = self.descriptors.get(raw.fileno())
            if found is None:
                after_task.append(partial(_flush_if_open, layers[0]))
            elif (found.is_regular or found.is_pipe) and found.is_open():
                writer = SharedWriter(found, layers, lambda path: warn(_damage_text(path)))
                after_task.append(writer.end_task)
        self._refuse_archives()
        for database in instances(self._objects, _DATABASE):
            with contextlib.suppress(database.Error):  # it is closed
                after_task.append(
                    partial(_check_commit, database, database.total_changes, warn)
                )
        return after_task

    def _refuse_archives(self) -> None:
        """Make writes fail that would damage an archive, whose state only the program saves."""
        streams = instances(self._objects, *_COMPRESSED)
        streams += (each.fp for each in instances(self._objects, _ZIP) if each.fp is not None)
        by_id = {id(each): each for each in streams if hasattr(each, "__dict__")}
        for stream in by_id.values():
            stream.write, stream.flush = len, _do_nothing  # for the text that is still buffered
        for text in instances(self._objects, "io.TextIOWrapper"):
            with contextlib.suppress(ValueError):  # it is closed or detached
                if id(text.buffer) in by_id:
                    text.reconfigure(write_through=True)
        for stream in by_id.values():
            stream.write = _refuse

    def warnings(self) -> list[str]:
        """In the program, after the map: return a warning for each native file that changed."""
        return [_damage_text(each.path) for each in self.native_outputs if each.has_changed()]


def flush_new_files(warn: Callable[[str], object]) -> None:
    """Flush the files that tasks have opened and left open; warn about binary ones.

    Such a file usually belongs to a copy of the program's object that opens it at the first
    write, as matplotlib's `PdfPages` does. Inherited objects are frozen, and so not found.
    """
    for raw, layers in plain_files(gc.get_objects()).items():
        try:
            layers[0].flush()
        except OSError as error:
            warn(f"the end of the file {raw.name!r}, which a task left open, is lost: {error}")
        is_text = type(layers[0]) is io.TextIOWrapper
        if raw.mode == "wb" and not is_text and not isinstance(raw.name, int):
            warn(
                f"a task has written to the file {os.fsdecode(raw.name)!r} and left it open, so"
                f" it may be incomplete or damaged. {WRITING_ADVICE}"
            )


def _is_output(file: OpenDescriptor) -> bool:
    """Return whether a file is writable, and not of a kind that processes share on purpose."""
    is_memory = not file.status.st_nlink or file.path.startswith("/dev/shm/")
    if not file.is_writable or file.always_appends or is_memory or _is_database(file):
        return False
    return f" {file.status.st_ino} ".encode() not in Path("/proc/self/maps").read_bytes()


def _is_database(file: OpenDescriptor) -> bool:
    """Return whether a file belongs to SQLite, whose locks keep writers apart."""
    header = b""
    with contextlib.suppress(OSError):  # it is write-only
        header = read_at(file.fd, len(_SQLITE_HEADER), 0)
    return header == _SQLITE_HEADER or file.path.endswith(_SQLITE_SUFFIXES)


def _check_commit(database: Any, change_count: int, warn: Callable[[str], object]) -> None:  # noqa: ANN401 - of sqlite3
    with contextlib.suppress(database.Error):  # the task has closed it
        if database.in_transaction and database.total_changes != change_count:
            warn(
                "a task has changed an SQLite database without a commit, and a commit in your"
                f" program cannot save that. {WRITING_ADVICE}"
            )


def _flush_if_open(file: io.IOBase) -> None:
    try:  # noqa: SIM105 - `suppress` is slower, and this runs after each task
        file.flush()
    except ValueError:
        pass


def _damage_text(path: str) -> str:
    return (
        f"tasks write to the file {path!r}, which your program has open. Each worker has its"
        f" own copy of the writing object, so data may be lost or damaged. {WRITING_ADVICE}"
    )


def _refuse(_data: object) -> NoReturn:
    raise OSError(
        "a task cannot write to a compressed file or an archive that your program has opened."
        f" {WRITING_ADVICE}"
    )


def _do_nothing(*_args: object) -> None:
    pass
