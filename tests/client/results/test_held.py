"""When the timeout of ``get`` ends the wait for a result that is on another host."""

import time
from types import SimpleNamespace

import pytest

from parallelz.client.results.held import STALL_S, wait_for_copies
from parallelz.client.wire.pending.held_result import HeldResult
from parallelz.protocol.held import markers_for


class FakeCopier:
    """Receives this many pieces during each wait; the copy is complete after the last."""

    def __init__(self, *piece_counts):
        self.piece_count = 0
        self.timeouts_s = []
        self._piece_counts = list(piece_counts)

    def wait(self, results, timeout_s):
        self.timeouts_s.append(timeout_s)
        self.piece_count += self._piece_counts.pop(0)
        return not self._piece_counts


def get(copier, timeout_s, *, keep=False):
    markers = [marker.encode() for marker in markers_for("a.key", [bytes(2_000_000)])]
    answer = SimpleNamespace(buffers=HeldResult("client-0", b"", markers, is_kept=keep))
    tasks = [(0, (SimpleNamespace(answers=[answer]), 0))]
    wait_for_copies(SimpleNamespace(held=copier), tasks, timeout_s, time.monotonic())


def test_a_ready_result_is_read_despite_the_timeout_while_data_arrives():
    copier = FakeCopier(3, 1, 4)
    get(copier, 0)
    assert copier.timeouts_s == [STALL_S] * 3


def test_the_timeout_ends_the_wait_for_a_copy_that_stalls():
    with pytest.raises(TimeoutError, match="2 MB are still being copied"):
        get(FakeCopier(3, 0, 5), 1)


def test_a_stall_does_not_shorten_the_timeout():
    long, unlimited = FakeCopier(8), FakeCopier(8)
    get(long, 3600)
    get(unlimited, None)
    assert long.timeouts_s[0] > 3000
    assert unlimited.timeouts_s == [None]


def test_the_timeout_is_exact_for_a_kept_result():
    copier = FakeCopier(3, 5)
    with pytest.raises(TimeoutError):
        get(copier, 0, keep=True)
    assert copier.timeouts_s == [0]
