"""Asks gfortran's runtime in which unit it has a file open, as ``inquire`` does.

A flush of all units skips those of ``newunit=``, which are negative. Trying each number would
crash: a ``write`` into a string leaves such a unit behind that has no file.
"""

from __future__ import annotations

import ctypes
import os

_HAS_IOSTAT = 1 << 5
_HAS_NUMBER = 1 << 9
_HAS_FILE = 1 << 14
NO_UNIT = -1


class _Inquiry(ctypes.Structure):
    """``st_parameter_inquire`` of ``libgfortran.so.5``, which is that of GCC 8 and later."""

    _fields_ = (
        ("flags", ctypes.c_int32),
        ("unit", ctypes.c_int32),
        ("source_file", ctypes.c_char_p),
        ("source_line", ctypes.c_int32),
        ("iomsg_length", ctypes.c_size_t),
        ("iomsg", ctypes.c_void_p),
        ("iostat", ctypes.POINTER(ctypes.c_int32)),
        ("exist_and_opened", ctypes.c_void_p * 2),
        ("number", ctypes.POINTER(ctypes.c_int32)),
        ("named_to_position", ctypes.c_void_p * 4),
        ("file", ctypes.c_char_p),
        ("file_length", ctypes.c_size_t),
        ("unused", ctypes.c_void_p * 64),
    )


def unit_of(runtime: ctypes.CDLL, path: str) -> int:
    """Return `NO_UNIT` if this runtime does not have the file open."""
    name = os.fsencode(path)
    number = ctypes.c_int32(NO_UNIT)
    inquiry = _Inquiry(
        flags=_HAS_IOSTAT | _HAS_NUMBER | _HAS_FILE,
        iostat=ctypes.pointer(ctypes.c_int32()),
        number=ctypes.pointer(number),
        file=name,
        file_length=len(name),
    )
    runtime["_gfortran_st_inquire"](ctypes.byref(inquiry))
    return number.value
