"""The large items of maps, in files beside the database.

Appending to a file takes a third of the time that SQLite needs for the same bytes. An entry of
the journal names its part of a file. When it is folded, small items are copied into their rows.
Large ones stay, and rows of `payloads` refer to them. A file is removed when nothing refers to
it any more.

Files are never overwritten. After a power failure, items may be missing, but not wrong.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate
from pathlib import Path

import msgspec

from parallelz.errors import SerializationError
from parallelz.protocol.buffers import (
    Buffer,
    MappedFile,
    SharedBuffer,
    SharedRef,
    size_of,
    view_of,
)
from parallelz.store.interface import StoreError
from parallelz.store.record import FiledFrame, FiledItem
from parallelz.system import files
from parallelz.system.calls import copying_to
from parallelz.system.files.mounts import mount_of
from parallelz.system.files.syncing import sync_folder


class Extent(msgspec.Struct, frozen=True, array_like=True):
    """Where the buffers of one journal entry are in a file beside the database.

    `file` is the file's number, and the buffers follow each other from the offset `start` on,
    with these `sizes`.
    """

    file: int
    start: int
    sizes: list[int]

    def items(self) -> list[FiledItem]:
        """Return the file, offset and size of each buffer of this journal entry."""
        spans = zip(accumulate(self.sizes, initial=self.start), self.sizes, strict=False)
        return [FiledItem(self.file, *span) for span in spans]


def files_of(database: Path) -> dict[int, Path]:
    """Return the files beside a database that hold its large arguments and results.

    They are named ``<database>-items-<number>``, and the keys are these numbers. Code that
    moves or copies the database must take them along.
    """
    database = database.resolve()  # like SQLite's own files, they are not beside a link
    return {number: _path_of(database, number) for number in _numbers_of(database)}


def _numbers_of(database: Path) -> set[int]:
    prefix = f"{database.name}-items-"
    names = (name for name in os.listdir(database.parent) if name.startswith(prefix))
    return {int(rest) for name in names if (rest := name.removeprefix(prefix)).isdecimal()}


def _path_of(database: Path, number: int) -> Path:
    return database.with_name(f"{database.name}-items-{number}")


class ItemFiles:
    """Writes, reads and removes the files beside the database that hold large items of maps.

    Methods that change a file may raise OSError.

    Parameters
    ----------
    check
        Called with the path and the descriptor of a file before it is read.
    """

    def __init__(
        self, database: Path, check: Callable[[Path, int], None] = lambda _path, _fd: None
    ) -> None:
        self._database = database.resolve()
        self._check = check
        self._number = 0  # of the latest file
        self._end = 0  # where it gets the next frames; 0: it gets no more
        mount = mount_of(database)
        # A power failure leaves holes in a file. Where these cannot be seen, prevent them.
        self._syncs = mount.is_network or not files.SHOWS_HOLES
        # ZFS stores zeros as holes, and a power failure leaves none there.
        self._suspects_holes = not self._syncs and mount.type != "zfs"

    def _path(self, number: int) -> Path:
        return _path_of(self._database, number)

    def append(
        self, frames: Sequence[Buffer], file_bytes: int, *, syncs: bool = False
    ) -> Extent:
        """Append buffers with large items of maps to the latest file; return where they are.

        Parameters
        ----------
        file_bytes
            Begin a new file if the latest one has this size.
        syncs
            Whether to wait until they are on the disk.
        """
        start, self._end = self._end, 0  # after an error, this file gets no more
        flags = os.O_WRONLY
        if not start or start >= file_bytes or not self._path(self._number).exists():
            self._number = max(time.time_ns(), self._number + 1)
            start, flags = 0, flags | os.O_CREAT | os.O_EXCL
        path, sizes = self._path(self._number), [*map(size_of, frames)]
        fd = files.open_fd(path, flags)
        try:
            _write(fd, start, frames, syncs=syncs or self._syncs)
        except OSError:
            if not start:  # or each retry would leave a file on a full disk
                files.remove(path)
            raise
        if syncs:
            sync_folder(path.parent)
        self._end = start + sum(sizes)
        return Extent(self._number, start, sizes)

    def retire(self, number: int) -> None:
        """Make sure that no more items go to the file `number`, because it will be removed."""
        if number == self._number:
            self._end = 0

    def remove(self, numbers: Iterable[int]) -> None:
        """Delete the files with these numbers, whose items the history no longer needs."""
        for number in numbers:
            self.retire(number)
            files.remove(self._path(number))

    def numbers(self) -> set[int]:
        """Return the numbers of the files that exist."""
        return _numbers_of(self._database)

    def size(self, number: int) -> int:
        """Return the size in bytes of the item file `number`, including its unused parts."""
        return self._path(number).stat().st_size

    def frames_in(self, extent: Extent) -> list[Buffer]:
        """Return lazy buffers for the items that one journal entry has stored in a file.

        They are read only when they are used, so large items can stay in their file when the
        entry is turned into rows.
        """
        refs = (SharedRef("", each.file, 0, each.start, each.size) for each in extent.items())
        return [FiledFrame(ref, self) for ref in refs]

    def read(self, item: FiledItem) -> bytes:
        """Read a large argument or result from its file beside the database.

        Raises
        ------
        SerializationError
            If it is gone, as from a copy of the database alone.
        StoreError
            If its file cannot be read now.
        """
        path = self._path(item.file)
        try:
            with (
                contextlib.suppress(FileNotFoundError),
                open(path, "rb", buffering=0, opener=files.open_fd) as file,
            ):
                self._check(path, file.fileno())
                if self._is_written(file.fileno(), item):
                    return files.read_at(file.fileno(), item.size, item.start)
        except OSError as error:
            raise StoreError(f"{path}: {error}") from error
        raise SerializationError(
            f"the file {path} is missing or incomplete. Large items of maps are in the files"
            f" {self._database.name}-items-*; copy these together with the database"
        )

    def _is_written(self, fd: int, item: FiledItem) -> bool:
        """Return whether the bytes of `item` are really in the open file `fd`.

        After a power failure, the file may be too short or have holes, which read as zeros. The
        item must then count as missing. Not every file system shows its holes.
        """
        status, end = os.fstat(fd), item.start + item.size
        if status.st_size < end:
            return False
        is_older_than_boot = status.st_mtime < time.time() - time.monotonic()
        is_suspect = self._suspects_holes and is_older_than_boot
        return not is_suspect or not files.has_hole(fd, item.start, end)

    def view(self, ref: SharedRef) -> memoryview:
        """Read the bytes that `ref` names from their file, and return a read-only view.

        `ref` has the file's number, the offset and the size.
        """
        return memoryview(self.read(FiledItem(ref.segment, ref.offset, ref.nbytes)))

    def own_views(self, refs: Sequence[SharedRef]) -> list[memoryview]:
        """Read large items from the files beside the database, and return writable copies."""
        return [memoryview(bytearray(self.view(ref))) for ref in refs]


def _write(fd: int, start: int, frames: Sequence[Buffer], *, syncs: bool) -> None:
    """Write the buffers `frames` to the file `fd` from the offset `start` on, and close it.

    Those that lie in a `MappedFile` are copied from file to file, which avoids the cost of
    mapping them. With `syncs`, wait for the disk.
    """
    with open(fd, "wb") as file, copying_to(fd) as copy:
        file.seek(start)
        for frame in frames:
            match frame:
                case SharedBuffer(holder=MappedFile(fd=source)):
                    copy(source, frame.ref.offset, frame.ref.nbytes)
                case _:
                    file.write(view_of(frame))
                    file.flush()
        if syncs:
            os.fsync(fd)
