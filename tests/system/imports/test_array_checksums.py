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
