"""Compares large buffers in place. Python can only compare their items, or copies of them."""

from __future__ import annotations

import ctypes
import sys
from collections.abc import Iterator
from contextlib import contextmanager

_libc = ctypes.cdll.msvcrt if sys.platform == "win32" else ctypes.CDLL(None)
_memcmp = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p, ctypes.c_size_t)(
    ("memcmp", _libc)
)
_get_buffer = ctypes.PYFUNCTYPE(ctypes.c_int, ctypes.py_object, ctypes.c_void_p, ctypes.c_int)(
    ("PyObject_GetBuffer", ctypes.pythonapi)
)
_release_buffer = ctypes.PYFUNCTYPE(None, ctypes.c_void_p)(
    ("PyBuffer_Release", ctypes.pythonapi)
)
_PyBuffer = ctypes.c_void_p * 11  # of the stable ABI; the first field is the address
_CONTIGUOUS_BYTES = 0  # PyBUF_SIMPLE


def have_equal_bytes(one: memoryview, other: memoryview) -> bool:
    """Return whether two contiguous buffers are equal. Other threads may run meanwhile."""
    if one.nbytes != other.nbytes:
        return False
    with _address_of(one) as first, _address_of(other) as second:
        return bool(_memcmp(first, second, one.nbytes) == 0)


@contextmanager
def _address_of(view: memoryview) -> Iterator[int | None]:
    """Lend the address of a buffer; ctypes tells only those of writable ones."""
    exported = _PyBuffer()
    try:
        _get_buffer(view, exported, _CONTIGUOUS_BYTES)
        yield exported[0]
    finally:
        _release_buffer(exported)  # which ignores an empty one
