"""Opens, reads, renames and removes files on Windows as they would behave on POSIX.

A file can be removed while it is open, and a call that finds its file in use is tried again.
"""

from __future__ import annotations

import _winapi
import contextlib
import ctypes
import msvcrt
import os
import sys
import time
from collections.abc import Callable
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPVOID

from parallelz.system import win32
from parallelz.system.backoff import Backoff
from parallelz.system.files.privacy import windows as access_lists

assert sys.platform == "win32"


NO_FOLLOW = 0x0020_0000  # FILE_FLAG_OPEN_REPARSE_POINT, which is no flag of `os.open`
PATIENCE_S = 2.0  # with a file that another process has open
_CALL_BYTES_MAX = 2**30

_FILE_WRITE_DATA, _FILE_READ_ATTRIBUTES = 0x2, 0x80
_FILE_SHARE_ALL = 0x7
_FILE_FLAG_BACKUP_SEMANTICS = 0x0200_0000  # opens directories, too
_CREATE_NEW, _CREATE_ALWAYS, _OPEN_EXISTING, _OPEN_ALWAYS, _TRUNCATE_EXISTING = range(1, 6)
_ERROR_HANDLE_EOF = 38
_INVALID_HANDLE = HANDLE(-1).value
_FILE_BASIC_INFO = 0
_EPOCH_TICKS = 116_444_736_000_000_000  # of 100 ns, from 1601 to 1970

_CreateFile = win32.function(
    "kernel32", "CreateFileW", HANDLE, LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE
)
_ReadFile = win32.function("kernel32", "ReadFile", BOOL, HANDLE, LPVOID, DWORD, LPVOID, LPVOID)
_WriteFile = win32.function(
    "kernel32", "WriteFile", BOOL, HANDLE, LPVOID, DWORD, LPVOID, LPVOID
)
_GetFileInformation = win32.function(
    "kernel32", "GetFileInformationByHandleEx", BOOL, HANDLE, ctypes.c_int, LPVOID, DWORD
)


class Overlapped(ctypes.Structure):
    """The Windows structure OVERLAPPED, used here to pass a position in a file."""

    _fields_ = (("internal", LPVOID * 2), ("offset", ctypes.c_uint64), ("event", HANDLE))


def open_fd(path: str | os.PathLike[str], flags: int) -> int:
    """Open a file like `os.open`, but let others rename or remove it while it is open."""
    access: int = _winapi.FILE_GENERIC_READ
    if flags & (os.O_WRONLY | os.O_RDWR):
        access |= _winapi.FILE_GENERIC_WRITE
    if flags & os.O_APPEND and not flags & os.O_TRUNC:
        access &= ~_FILE_WRITE_DATA  # so the system appends, also for processes that inherit it
    if not flags & os.O_CREAT:
        how = _TRUNCATE_EXISTING if flags & os.O_TRUNC else _OPEN_EXISTING
    elif flags & os.O_EXCL:
        how = _CREATE_NEW
    else:
        how = _CREATE_ALWAYS if flags & os.O_TRUNC else _OPEN_ALWAYS
    if how == _TRUNCATE_EXISTING:
        access |= _winapi.GENERIC_WRITE
    handle = _patiently(lambda: _open_handle(path, access, how, flags & NO_FOLLOW))
    try:
        return msvcrt.open_osfhandle(handle, os.O_NOINHERIT | (flags & os.O_APPEND))
    except OSError:
        _winapi.CloseHandle(handle)
        raise


def _open_handle(path: str | os.PathLike[str], access: int, how: int, flags: int) -> int:
    if "\0" in (name := os.fspath(path)):
        raise ValueError("embedded null character")
    attributes = ctypes.byref(access_lists.private_attributes())
    handle: int = _CreateFile(name, access, _FILE_SHARE_ALL, attributes, how, flags, None)
    if handle == _INVALID_HANDLE:
        raise win32.last_error(path)
    return handle


def read_at(fd: int, nbytes: int, offset: int, /) -> bytes:
    """Return `nbytes` of a file from `offset` on, or fewer if the file ends earlier.

    No seek is needed first, so several threads can read through one descriptor.
    """
    view, done = memoryview(bytearray(nbytes)), 0
    while done < nbytes and (count := read_into(fd, view[done:], offset + done)):
        done += count
    return bytes(view[:done])


def read_into(fd: int, view: memoryview, offset: int) -> int:
    """Read a file from `offset` into a buffer; return how many bytes were read.

    The count may be less than the size of `view`, so call it in a loop; 0 means the end of the
    file.
    """
    if not view.nbytes:
        return 0
    start = ctypes.byref(ctypes.c_char.from_buffer(view))
    return _transfer(_ReadFile, fd, start, view.nbytes, offset)


def write_at(fd: int, data: bytes | bytearray | memoryview, offset: int, /) -> int:
    """Write data to a file at `offset`, like `os.pwrite`; return the number of bytes."""
    data = bytes(data)  # ctypes takes no other read-only buffer
    return _transfer(_WriteFile, fd, data, len(data), offset)


def _transfer(
    call: Callable[..., int], fd: int, start: object, nbytes: int, offset: int
) -> int:
    count, position = DWORD(), Overlapped(offset=offset)
    handle, nbytes = msvcrt.get_osfhandle(fd), min(nbytes, _CALL_BYTES_MAX)
    is_done = call(handle, start, nbytes, ctypes.byref(count), ctypes.byref(position))
    if not is_done and ctypes.get_last_error() != _ERROR_HANDLE_EOF:
        raise win32.last_error()
    return count.value


def rename(source: str | os.PathLike[str], target: str | os.PathLike[str], /) -> None:
    """Rename a file or directory to an unused name, retrying briefly while it is in use."""
    _patiently(lambda: os.rename(source, target))


def replace(source: str | os.PathLike[str], target: str | os.PathLike[str], /) -> None:
    _patiently(lambda: os.replace(source, target))


def remove(path: str | os.PathLike[str]) -> None:
    with contextlib.suppress(FileNotFoundError):
        _patiently(lambda: os.unlink(path))


def _patiently[T](attempt: Callable[[], T]) -> T:
    """Repeat a call while its file is in use, which looks like a lack of permission."""
    backoff, until_s = Backoff(0.001, 0.05), time.monotonic() + PATIENCE_S
    while time.monotonic() < until_s:
        with contextlib.suppress(PermissionError):
            return attempt()
        time.sleep(backoff.after())
    return attempt()


def changed_ns(path: str, status: os.stat_result) -> int:
    """Return when a file's content or metadata last changed, in nanoseconds since 1970.

    On Windows, the `st_ctime` in `status` is the creation time, so this asks the system about
    `path`. If that fails, the result is the modification time.
    """
    times = (ctypes.c_int64 * 5)()  # of creation, access, write and change; then attributes
    with contextlib.suppress(OSError):
        flags = _FILE_FLAG_BACKUP_SEMANTICS
        handle = _open_handle(path, _FILE_READ_ATTRIBUTES, _OPEN_EXISTING, flags)
        _GetFileInformation(handle, _FILE_BASIC_INFO, times, ctypes.sizeof(times))
        _winapi.CloseHandle(handle)
    return (times[3] - _EPOCH_TICKS) * 100 if times[3] else status.st_mtime_ns  # FAT has none
