"""Files on Windows that vanish with their last handle."""

from __future__ import annotations

import _winapi
import ctypes
import msvcrt
import os
import struct
import sys
import tempfile
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPVOID

from parallelz.system import win32
from parallelz.system.files import windows as files

assert sys.platform == "win32"

_FSCTL_SET_SPARSE, _FSCTL_SET_ZERO_DATA = 0x900C4, 0x980C8
_FILE_SHARE_ALL = 0x7

_ReOpenFile = win32.function("kernel32", "ReOpenFile", HANDLE, HANDLE, DWORD, DWORD, DWORD)
_DeviceIoControl = win32.function(
    "kernel32", "DeviceIoControl", BOOL, HANDLE, DWORD, *[LPVOID, DWORD] * 2, LPVOID, LPVOID
)


def new_memory_file(name: str) -> int:
    """Return the descriptor of a new temporary file."""
    path = os.path.join(tempfile.gettempdir(), f"{name}-{os.urandom(8).hex()}")
    with open(path, "xb", opener=files.open_fd):  # which makes it private
        fd = os.open(path, os.O_RDWR | os.O_BINARY | os.O_TEMPORARY)
    _ask(fd, _FSCTL_SET_SPARSE)
    return fd


def reserve(fd: int, nbytes: int, /) -> None:
    """Do nothing: `mmap` extends a file by itself, and `os.ftruncate` would write zeros."""


def free_range(fd: int, start: int, end: int) -> None:
    """Give back the storage of a file's bytes from `start` to `end`, if the system can.

    The file keeps its size, so other processes may append to it meanwhile.
    """
    _ask(fd, _FSCTL_SET_ZERO_DATA, struct.pack("qq", start, end))


def free_from(fd: int, start: int) -> None:
    """Do nothing, because a mapped file cannot shrink. Its pages can leave for the disk."""


def appender_of(fd: int) -> int:
    """Return a second descriptor for appending, because reads move the position of `fd`."""
    access = _winapi.GENERIC_READ | _winapi.GENERIC_WRITE
    handle = _ReOpenFile(msvcrt.get_osfhandle(fd), access, _FILE_SHARE_ALL, 0)
    if handle == HANDLE(-1).value:
        raise win32.last_error()
    appender = msvcrt.open_osfhandle(handle, os.O_NOINHERIT)
    os.lseek(appender, 0, os.SEEK_END)
    return appender


def _ask(fd: int, code: int, data: bytes = b"") -> None:
    """Send a control code that saves disk space, and ignore it if that is not supported.

    `code` and `data` are for ``DeviceIoControl``.
    """
    handle, count = msvcrt.get_osfhandle(fd), ctypes.byref(DWORD())
    _DeviceIoControl(handle, code, data or None, len(data), None, 0, count, None)
