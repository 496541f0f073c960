"""Neighbours in shared memory travel as one frame, and are the same items afterwards."""

import pytest

from parallelz.protocol.buffers import SharedBuffer, view_of
from parallelz.protocol.held import missing
from parallelz.protocol.messages import SubmitMap
from parallelz.protocol.slices import copied_out, for_message, item_sizes, with_frames
from parallelz.transport.pool import Pool
from parallelz.transport.shared_memory import Leases

DATA = [b"\x80" + bytes([size % 251]) * size for size in (3000, 5, 20_000, 2500, 4000)]


@pytest.fixture
def items(tmp_path, monkeypatch):
    monkeypatch.setattr("parallelz.transport.pool.USED_MAX", 1.0)  # however full the disk is
    pool = Pool(tmp_path, "me")
    yield [data if len(data) < 100 else pool.pack([data[:7], data[7:]]) for data in DATA]
    pool.close()


def test_neighbours_are_one_frame_for_readers_here_and_on_other_hosts(items, tmp_path):
    inline, (frame,), sizes = for_message(items)
    assert item_sizes(inline, [frame], sizes) == [*map(len, DATA)]
    leases = Leases(tmp_path)
    for arrived in (leases.take(frame.ref), bytes(view_of(frame))):
        copies = [*map(copied_out, with_frames(inline, [arrived], sizes))]
        assert [*map(bytes, copies)] == DATA
        assert [*map(type, copies)] == [bytes, bytes, memoryview, bytes, bytes]
    leases.close()


def test_a_gap_begins_another_frame(items):
    inline, frames, sizes = for_message([items[0], *items[3:]])
    assert sizes == [[3001], [2501, 4001]]
    again = with_frames(inline, frames, sizes)
    assert [each.ref for each in again] == [items[0].ref, items[3].ref, items[4].ref]
    assert all(isinstance(each, SharedBuffer) for each in again)


def test_a_packed_result_does_not_get_its_head_twice():
    assert type(copied_out(memoryview(DATA[0]), head=b"classes")) is memoryview


def test_each_item_of_a_frame_that_had_no_memory_says_so():
    assert with_frames([b"", b""], [missing(9000)], [[4000, 5000]]) == [missing(9000)] * 2


@pytest.mark.parametrize("sizes", [[[1]], [[1], [1]], [[1, 1, 1]], [[]], [[3, -1]]])
def test_sizes_for_other_items_are_refused(sizes):
    with pytest.raises(ValueError, match=r"slice has|empty"):
        SubmitMap(0, b"f", 0.0, [b"", b""], frame_count=1, sizes=sizes)
