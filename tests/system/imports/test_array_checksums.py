"""Noting a module reads no more of an array than it takes in memory."""

import mmap

import numpy as np
import pytest

from parallelz.system.imports.checksums import Checksum


@pytest.mark.parametrize(
    "view_of",
    [
        lambda data: np.broadcast_to(data, (500, 1000)),
        lambda data: np.lib.stride_tricks.sliding_window_view(data, 500),
    ],
)
def test_repeated_data_is_read_once(view_of):
    data = np.zeros(1000)
    view = view_of(data)
    before = Checksum(view)
    assert before.nbytes < 2 * data.nbytes
    assert Checksum(view).value == before.value
    data[-1] = 1
    assert Checksum(view).value != before.value


def test_a_mapped_buffer_is_not_read():
    assert Checksum(np.frombuffer(mmap.mmap(-1, 1_000_000))).nbytes < 1000


def test_an_array_whose_memory_is_its_own_base_is_read():
    looks = []

    class Memory(bytearray):  # like an array of Cython, as behind a rotation of scipy
        @property
        def base(self):
            looks.append(None)
            return self if len(looks) < 100 else None  # so that a failure is no endless loop

    array = np.ndarray(3, buffer=Memory(24))
    before = Checksum(array).value
    array[0] = 1
    assert Checksum(array).value != before
    assert 0 < len(looks) < 100
