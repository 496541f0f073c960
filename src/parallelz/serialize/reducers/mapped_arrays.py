"""Pickles an array in a file that is mapped for reading as its place in that file.

Such a file may be larger than the memory. A receiver on this computer maps it again, with
copy-on-write, so it may change its array, but never the file.
"""

from __future__ import annotations

import contextlib
import math
import mmap
import sys
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Any

MAPPED_MARK = b"_map_numpy_array"
"""Occurs in each pickle that refers to a file."""

_bytes_min: ContextVar[float] = ContextVar("mapped_bytes_min", default=math.inf)


@contextlib.contextmanager
def by_file(bytes_min: float) -> Iterator[None]:
    """Within the block, pickle large read-only memmaps as references to their files.

    That applies from `bytes_min` on. The receivers must run on this computer.
    """
    token = _bytes_min.set(bytes_min)
    try:
        yield
    finally:
        _bytes_min.reset(token)


def reduce_by_file(array: Any, *, is_bare: bool) -> tuple[object, ...] | None:  # noqa: ANN401 - of numpy
    """Return a reduce value that sends a read-only memmap as its place in its file.

    Return None if the array has no such file, or if no `by_file` block allows this for its
    size.
    """
    place = _place_of(array) if array.nbytes >= _bytes_min.get() else None
    return place and (_map_numpy_array, (*place, is_bare))


def mapped_again(array: Any) -> Any:  # noqa: ANN401 - of numpy
    """Map the file behind a read-only memmap again, and return a copy-on-write array.

    It takes memory only where it is written. Return None if the array has no such file.
    """
    place = _place_of(array)
    return place and _map_numpy_array(*place)


def span_of(array: Any, whole: Any) -> tuple[int, int, int]:  # noqa: ANN401 - of numpy
    """Return where the bytes of `array`, a view of the memmap `whole`, lie in the file.

    Returns
    -------
    tuple
        Their start, their length, and how many of them lie in front of the first item. The
        last is 0 unless a stride is negative.
    """
    steps = [(n - 1) * step for n, step in zip(array.shape, array.strides, strict=True)]
    before = -sum(min(0, step) for step in steps)
    length = before + sum(max(0, step) for step in steps) + array.itemsize
    start = whole.offset - whole.offset % mmap.ALLOCATIONGRANULARITY  # that of the mapping
    return start + _address(array) - before - _address_of_mapping(whole), length, before


def memmap_behind(array: Any) -> Any:  # noqa: ANN401 - of numpy
    """Return the `numpy.memmap` of which `array` is a view, if its mode is "r"; or None."""
    numpy, whole = sys.modules["numpy"], array
    while isinstance(whole.base, numpy.ndarray):
        whole = whole.base
    is_mapped = isinstance(whole, numpy.memmap) and type(whole.base) is mmap.mmap
    return whole if is_mapped and whole.mode == "r" else None


def _place_of(array: Any) -> tuple[Any, ...] | None:  # noqa: ANN401 - of numpy
    if (whole := memmap_behind(array)) is None or not array.size:
        return None
    from parallelz.system.memory.mapped_files import file_at

    if (file := file_at(_address_of_mapping(whole), len(whole.base))) is None:
        return None
    return (*file,), *span_of(array, whole), array.dtype, array.shape, array.strides


def _address_of_mapping(whole: Any) -> int:  # noqa: ANN401 - a memmap
    return _address(sys.modules["numpy"].frombuffer(whole._mmap, "u1"))


def _address(array: Any) -> int:  # noqa: ANN401 - of numpy
    address: int = array.__array_interface__["data"][0]
    return address


def _map_numpy_array(
    file: tuple[Any, ...],
    start: int,
    length: int,
    before: int,
    dtype: Any,  # noqa: ANN401 - of numpy
    shape: tuple[int, ...],
    strides: tuple[int, ...],
    is_bare: bool = False,  # noqa: FBT001, FBT002
) -> Any:  # noqa: ANN401 - of numpy
    """Unpickle an array by mapping `length` bytes of its file from `start`, copy-on-write.

    Its first item lies `before` bytes into that range. The name of this function must contain
    `payload.NUMPY_MARK`, because only pickles with that mark are searched for arrays to make
    read-only.
    """
    import numpy

    from parallelz.system.memory.mapped_files import OpenedFile, private_view

    memory, may_keep = private_view(OpenedFile(*file), start, length)
    array = numpy.ndarray(shape, dtype, memory, before, strides)
    if not may_keep:
        array = array.copy("K")
    if is_bare:  # `writable_arrays` finds the writable base
        array = array.view()
        array.flags.writeable = False
    return array
