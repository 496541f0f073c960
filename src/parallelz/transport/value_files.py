"""The files in which a host holds large values; its depot and its engines all use them.

Each value is one file, named by its key, that never changes. It lies in shared memory, or on
the local disk if the values in memory have reached their limit::

    /dev/shm/parallelz_depot-<user>-<cluster>-<number>/   id, used, memory/<key>, disk/<key>

`disk` is a link into the temporary directory, at a name with that of the host. The files do not
depend on any process, so the successors of a killed supervisor and depot find them. A file is
written under another name and renamed when it is complete. Its writer locks it meanwhile, so
others can tell if it was killed.

Writing into used memory is three times as fast as into new memory. So a deleted value is kept
for a moment as a *spare*, which the next writer takes unless a reader still has a lock on it.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import itertools
import os
import secrets
import shutil
import socket
import struct
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from parallelz.options.values import size_text
from parallelz.protocol.buffers import (
    REMOVED_AT_LOGOUT,
    Buffer,
    Gone,
    SharedBuffer,
    SharedRef,
    view_of,
)
from parallelz.protocol.held import Marker, is_key, marker_in, markers_for
from parallelz.system.files import open_fd, reserve, write_at
from parallelz.system.files.file_locks import lock, open_directory, try_lock, unlock
from parallelz.system.files.privacy import make_private_dir, user_tag
from parallelz.transport.arena import WRITE_BYTES
from parallelz.transport.shared_memory import (
    NEWBORN_S,
    is_usable,
    make_directory,
)
from parallelz.transport.value_mappings import Mappings, ValueFile

PREFIX = "parallelz_depot"
PARTIAL = "~"  # the first character in the name of an incomplete file
MEMORY_FREE_MIN = 0.25  # share of the file system that is left to others
DISK_FREE_MIN = 0.05
DISK_FREE_ENOUGH_BYTES = 1024**3
SLOTS_COUNT_MAX = 4096
RESERVED_BYTES = 16 * 1024**2  # per call, because a signal may make it start over
SPARES = tuple(f"{PARTIAL}spare{number}" for number in range(8))

_USED = struct.Struct("<qqq")  # limit of memory; bytes in memory; bytes on disk
_TIERS = ("memory", "disk")


class _Vanished(Gone):
    """Stands in for a large value whose file is missing or cut short; reading it raises.

    It keeps the value's `key`, so that the engine can report the lost copy and have the task
    run again, instead of letting it fail.
    """

    def __init__(self, key: str) -> None:
        host = socket.gethostname()
        super().__init__(f"their file was removed from the host {host}. {REMOVED_AT_LOGOUT}")
        self.key = key


class PartialFile:
    """The file of a large value while it is being written; readers do not find it yet."""

    def __init__(self, folder: str, key: str, spare: str = "") -> None:
        """Create the file for the value `key` in `folder`, under a temporary name.

        If `spare` is the path of a deleted value's file, reuse that; raise OSError if it is
        still being read.
        """
        self._path, self.temporary = f"{folder}/{key}", f"{folder}/{PARTIAL}{key}"
        flags = os.O_RDWR | (0 if spare else os.O_CREAT | os.O_EXCL)
        self.fd = open_fd(spare or self.temporary, flags)
        try:
            if not try_lock(self.fd):
                raise OSError(errno.EBUSY, "it is still being read")
            if spare:
                os.rename(spare, self.temporary)
        except OSError:
            os.close(self.fd)
            raise

    def reserve(self, nbytes: int) -> None:
        """Allocate `nbytes` for the file in advance; raise OSError if there is no room.

        A full file system is then noticed before any data is written, and other writers do not
        count on the same space. Where the system cannot allocate ahead, this does nothing.
        """
        for offset in range(0, nbytes, RESERVED_BYTES):
            reserve(self.fd, offset, min(RESERVED_BYTES, nbytes - offset))

    def write(self, offset: int, data: bytes | memoryview) -> None:
        """Write all of `data` into the unfinished file of a large value, at byte `offset`.

        Raise OSError if there is no room, although it was reserved.
        """
        view = memoryview(data).cast("B")
        while view:
            count = write_at(self.fd, view[:WRITE_BYTES], offset)
            view, offset = view[count:], offset + count

    def complete(self) -> None:
        """Give the fully written file its final name, so that readers find it, and close it."""
        os.rename(self.temporary, self._path)
        unlock(self.fd)  # a forked process may have the descriptor, too
        os.close(self.fd)


class ValueFiles:
    """The large results and arguments that this host holds, as files in one directory.

    Attributes
    ----------
    id
        The id of the depot, which is the same for all its processes.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.id = (directory / "id").read_text("ascii")
        self._disk = (directory / "disk").readlink()
        self.mappings = Mappings()
        self._disk_fd = -1  # locks it
        # Strings, because a `Path` costs more than the system calls for a small value.
        self._tiers = [f"{directory}/{tier}" for tier in _TIERS]
        self._spares = [f"{self._tiers[0]}/{name}" for name in SPARES]
        self._used = f"{directory}/used"

    @classmethod
    def claim(
        cls, root: Path, name: str, spill_dir: Path, bytes_max: int
    ) -> tuple[ValueFiles, int]:
        """Lock a directory in `root` for the large values of the cluster `name` on this host.

        The first one that is not in use is taken over, so the values of a killed predecessor
        survive. Otherwise one is made. Values beyond `bytes_max` in memory spill to disk, under
        `spill_dir`.

        Returns
        -------
        tuple
            The files, and a descriptor that keeps others away while any process has it open.

        Raises
        ------
        OSError
            If no directory can be made.
        """
        for number in range(SLOTS_COUNT_MAX):
            directory = root / f"{PREFIX}-{user_tag()}-{name}-{number}"
            make_private_dir(directory, exist_ok=True)
            if not is_usable(directory):
                continue
            fd = open_directory(directory)
            if try_lock(fd) and os.fstat(fd).st_nlink:
                break
            os.close(fd)
        else:
            raise OSError(errno.EBUSY, f"all directories in {root} are in use")
        if (directory / "id").exists():
            (directory / "used").write_bytes(_USED.pack(bytes_max, 0, 0))
        else:
            depot_id = secrets.token_hex(8)
            disk = spill_dir.absolute() / f"{_spill_prefix()}{depot_id}"
            _furnish(directory, depot_id, disk, bytes_max)
        files = cls(directory)
        files.scan()
        files.remove_abandoned()
        return files, fd

    def restore(self, bytes_max: int) -> int | None:
        """Create the directory again if it was removed; return None if it is intact.

        Otherwise return a descriptor that locks it, as `claim` does. `bytes_max` is the limit
        for values in memory.

        For example, systemd deletes the directory at a logout.
        """
        if all(os.path.lexists(self.directory / name) for name in ("id", "used", *_TIERS)):
            return None
        if not make_directory(self.directory):
            raise OSError(errno.EACCES, f"{self.directory} cannot be made")
        _furnish(self.directory, self.id, self._disk, bytes_max)
        self.scan()
        fd = open_directory(self.directory)
        try_lock(fd)
        return fd

    def touch(self) -> None:
        """Mark this host's data directories as in use, so that others do not remove them."""
        with contextlib.suppress(OSError):
            os.utime(self.directory)
            os.utime(self._disk)  # it exists once something was spilled
            if self._disk_fd < 0:
                self._disk_fd = open_directory(self._disk)
            try_lock(self._disk_fd)

    def remove_abandoned(self) -> None:
        """Remove the directories of this host's depots that were killed some time ago."""
        found = itertools.chain(
            self.directory.parent.glob(f"{PREFIX}-*"),
            self._disk.parent.glob(f"{_spill_prefix()}*"),
        )
        for directory in filter(is_usable, found):
            with contextlib.suppress(OSError):
                fd = open_directory(directory)
                try:
                    is_old = time.time() - os.fstat(fd).st_mtime > NEWBORN_S
                    if (
                        is_old
                        and directory not in (self.directory, self._disk)
                        and try_lock(fd)
                    ):
                        _destroy(directory)
                finally:
                    os.close(fd)

    @contextlib.contextmanager
    def _accounting(self) -> Iterator[list[int]]:
        """Lock the file with the usage, and yield its numbers as a list to be changed.

        They are the limit of memory, the bytes in memory, and the bytes on disk.
        """
        with open(self._used, "r+b", buffering=0) as file:
            lock(file.fileno())
            used = list(_USED.unpack(file.read(_USED.size)))
            yield used
            write_at(file.fileno(), _USED.pack(*used), 0)

    def usage(self) -> tuple[int, int]:
        """Return the bytes of values that have spilled to disk, and the limit for memory."""
        with self._accounting() as (bytes_max, _, spilled_bytes):
            return spilled_bytes, bytes_max

    # -- writing ---------------------------------------------------------------------------

    def create(self, key: str, nbytes: int) -> PartialFile:
        """Return an unfinished file with `nbytes` reserved for the large value named `key`.

        It lies in shared memory, or on disk if memory is at its limit; raise OSError if neither
        has room. Readers find it only after its `complete`. If writing fails, pass it to
        `abandon`.
        """
        for _ in range(2):
            try:
                return self._reserved(key, nbytes, may_use_memory=True)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
            self._unlink(*self._spares)  # they take the space, or another writer was faster
        return self._reserved(key, nbytes, may_use_memory=False)

    def _reserved(self, key: str, nbytes: int, *, may_use_memory: bool) -> PartialFile:
        with self._accounting() as used:
            for spare in self._spares:
                with contextlib.suppress(OSError):  # there is none, or it is being read
                    status = os.stat(spare)
                    if 0 <= (surplus := status.st_size - nbytes) <= nbytes:
                        self.mappings.forget(status.st_ino)
                        partial = PartialFile(self._tiers[0], key, spare)
                        os.ftruncate(partial.fd, nbytes)
                        used[1] -= surplus
                        return partial
            memory = shutil.disk_usage(self._used)
            room = min(used[0] - used[1], memory.free - MEMORY_FREE_MIN * memory.total)
            tier = int(nbytes > room or not may_use_memory)
            if tier:
                self._check_disk(nbytes, used[1])
            partial = PartialFile(self._tiers[tier], key)
            try:
                os.ftruncate(partial.fd, nbytes)
            except OSError:  # such as a limit on the size of files
                os.unlink(partial.temporary)
                os.close(partial.fd)
                raise
            used[1 + tier] += nbytes
        try:
            partial.reserve(nbytes)  # which is too slow to happen under the lock
        except OSError:
            self.abandon(partial)
            raise
        return partial

    def _check_disk(self, nbytes: int, memory_bytes: int) -> None:
        path = self._disk
        why = f"{path.parent} cannot be written"
        with contextlib.suppress(OSError):
            path.parent.mkdir(parents=True, exist_ok=True)
        if make_directory(path):
            disk = shutil.disk_usage(path)
            if disk.free - nbytes >= min(DISK_FREE_MIN * disk.total, DISK_FREE_ENOUGH_BYTES):
                return
            why = f"{path.parent} has only {size_text(disk.free)} free"
        raise OSError(
            errno.ENOSPC,
            f"{size_text(nbytes)} do not fit into memory beside the {size_text(memory_bytes)}"
            f" held there (--data-memory), and {why} (--spill-dir)",
        )

    def store(self, key: str, buffers: Sequence[Buffer]) -> list[bytes]:
        """Write buffers to a file as the value `key`; raise OSError if there is no room.

        Return a marker for each buffer: the small reference that messages carry instead of it.
        """
        markers = markers_for(key, buffers)
        partial = self.create(key, markers[0].value_bytes)
        try:
            for marker, buffer in zip(markers, buffers, strict=True):
                partial.write(marker.offset, view_of(buffer))
            partial.complete()
        except BaseException:
            self.abandon(partial)
            raise
        return [marker.encode() for marker in markers]

    def abandon(self, partial: PartialFile) -> None:
        """Delete and close the unfinished file of a value that will not be completed."""
        self._unlink(partial.temporary)
        os.close(partial.fd)

    def remove(self, key: str) -> None:
        """Delete a value, if it is here. Processes that have opened it can go on reading."""
        paths = [f"{tier}/{key}" for tier in self._tiers]
        with self._accounting() as (bytes_max, memory_bytes, _):
            free = next(itertools.filterfalse(os.path.exists, self._spares), "")
            if free and memory_bytes <= bytes_max / 2:  # so that spares cause no spilling
                with contextlib.suppress(FileNotFoundError):
                    os.rename(paths[0], free)
        self._unlink(*paths)

    def _unlink(self, *paths: str) -> None:
        for path in paths:
            # While it is open, the slow part of deleting it does not happen under the lock.
            with (
                contextlib.suppress(FileNotFoundError),
                open(path, "rb", buffering=0) as file,
                self._accounting() as used,
            ):
                tier = self._tiers.index(os.path.dirname(path))
                used[1 + tier] -= os.fstat(file.fileno()).st_size
                os.unlink(path)

    def scan(self) -> dict[str, int]:
        """Return the size in bytes of each complete value on this host, by its key.

        The scan also recounts the used space, and deletes files that were kept for reuse or
        left unfinished by killed writers.
        """
        sizes: dict[str, int] = {}
        with self._accounting() as used:
            for index, tier in enumerate(_TIERS, 1):
                used[index] = 0
                with contextlib.suppress(FileNotFoundError):
                    for path in list((self.directory / tier).iterdir()):
                        used[index] += _measure(path, sizes)
        return sizes

    def destroy(self) -> None:
        """Delete all large values of the cluster on this host, in memory and on disk."""
        _destroy(self.directory)
        if is_usable(self._disk):  # the link to it may have been removed
            _destroy(self._disk)

    # -- reading ---------------------------------------------------------------------------

    def open(self, key: str) -> int:
        """Open the file of the large value `key` for reading, and return its descriptor.

        It may be in memory or on disk. A file in memory is locked, so that no writer reuses it
        while it is being read. Raise OSError if this host has no complete value of that key.
        """
        if not is_key(key) or key.startswith(PARTIAL):
            raise FileNotFoundError(errno.ENOENT, "this is not the key of a value")
        path, spilled = (f"{tier}/{key}" for tier in self._tiers)
        try:
            fd = os.open(path, os.O_RDONLY)
        except FileNotFoundError:
            return os.open(spilled, os.O_RDONLY)
        try:
            lock(fd, shared=True)  # it lasts as long as any mapping of the file
            if not os.path.samestat(os.fstat(fd), os.stat(path)):
                raise FileNotFoundError(errno.ENOENT, "the value has just been deleted")
        except OSError:
            os.close(fd)
            raise
        return fd

    def open_values(self, buffers: Sequence[Buffer]) -> Sequence[Buffer]:
        """Return a message's buffers, with each marker replaced by the data that it names.

        If the value's file cannot be opened, the error is raised only when that buffer is read.
        """
        markers = list(map(marker_in, buffers))
        if not any(markers):
            return buffers
        opened: list[Buffer] = []
        pairs = zip(markers, buffers, strict=True)
        for key, group in itertools.groupby(pairs, lambda pair: pair[0] and pair[0].key):
            if key:
                opened += self._buffers_of(key, [marker for marker, _ in group if marker])
            else:
                opened += [buffer for _, buffer in group]
        return opened

    def _buffers_of(self, key: str, markers: list[Marker]) -> list[Buffer]:
        refs = [SharedRef("", 0, 0, marker.offset, marker.nbytes) for marker in markers]
        try:
            file = ValueFile(self.open(key), key, self.mappings)
            if file.nbytes < markers[0].value_bytes:
                raise FileNotFoundError(errno.ENOENT, "its end is missing")
        except OSError as error:
            gone = _Vanished(key) if isinstance(error, FileNotFoundError) else Gone(str(error))
            return [SharedBuffer(ref, gone) for ref in refs]
        return [file.buffer(ref) for ref in refs]


def vanished_keys(buffers: Iterable[Buffer]) -> set[str]:
    """Return the keys of the large values among `buffers` whose files were not found.

    `buffers` come from `ValueFiles.open_values`.
    """
    holders = (each.holder for each in buffers if isinstance(each, SharedBuffer))
    return {holder.key for holder in holders if isinstance(holder, _Vanished)}


def _spill_prefix() -> str:
    """Return how the names of this host's directories for values on disk begin.

    The prefix differs by host, because other hosts may share the disk but not see its locks.
    """
    return f"{PREFIX}_{hashlib.sha256(socket.gethostname().encode()).hexdigest()[:8]}_"


def _furnish(directory: Path, depot_id: str, disk: Path, bytes_max: int) -> None:
    (directory / "memory").mkdir(exist_ok=True)
    (directory / "disk").unlink(missing_ok=True)
    (directory / "disk").symlink_to(disk)
    for name, content in ("used", _USED.pack(bytes_max, 0, 0)), ("id", depot_id.encode()):
        (directory / "new").write_bytes(content)  # nobody may read it half written
        (directory / "new").rename(directory / name)


def _measure(path: Path, sizes: dict[str, int]) -> int:
    """Return the bytes that a value's file takes, for recounting this host's used space.

    A complete value is also entered in `sizes`, by its key. A file that was kept for reuse, or
    left unfinished by a killed writer, is deleted and counts as 0.
    """
    try:
        with path.open("rb") as file:
            nbytes = os.fstat(file.fileno()).st_size
            if not path.name.startswith(PARTIAL):
                sizes[path.name] = nbytes
            elif path.name in SPARES or try_lock(file.fileno()):
                path.unlink()
                return 0
    except FileNotFoundError:  # its writer has just renamed it
        return _measure(path.with_name(path.name[1:]), sizes) if path.name[0] == PARTIAL else 0
    return nbytes


def _destroy(directory: Path) -> None:
    with contextlib.suppress(OSError):
        disk = (directory / "disk").readlink()
        if is_usable(disk):
            shutil.rmtree(disk, ignore_errors=True)
    shutil.rmtree(directory, ignore_errors=True)
