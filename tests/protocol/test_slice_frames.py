"""Each form of a slice's items is the same sequence of pickles, however it is cut and sent."""

import pickle
from array import array
from itertools import accumulate

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from parallelz.errors import SerializationError
from parallelz.protocol.buffers import Gone, SharedBuffer, view_of
from parallelz.protocol.held import missing
from parallelz.protocol.messages import SubmitMap
from parallelz.protocol.slices import (
    Items,
    Numbers,
    Pickles,
    RangeCalls,
    Times,
    copied_out,
    for_message,
    sizes_of,
    with_frames,
)
from parallelz.transport.arena import Arena
from parallelz.transport.shared_memory import Leases

DATA = [b"\x80" + bytes([size % 251]) * size for size in (3000, 5, 20_000, 2500, 4000)]
BOUNDS = array("q", accumulate(map(len, DATA), initial=100)).tobytes()


@pytest.fixture
def items(tmp_path, monkeypatch):
    monkeypatch.setattr("parallelz.transport.arena.USED_MAX", 1.0)  # however full the disk is
    pool = Arena(tmp_path, "me")
    pool.pack([b"an earlier slice"])
    yield Pickles(BOUNDS, pool.pack(DATA))
    pool.close()


@pytest.mark.parametrize("part", [slice(0, 5), slice(1, 4), slice(4, 9)])
def test_a_part_is_one_frame_for_readers_here_and_on_other_hosts(items, tmp_path, part):
    sent, (frame,) = for_message(items[part])
    assert sizes_of(sent) == [*map(len, DATA[part])]
    leases = Leases(tmp_path)
    for arrived in (leases.take(frame.ref), bytes(view_of(frame))):
        whole = with_frames(sent, [arrived])
        assert [*map(bytes, whole)] == DATA[part]
        assert [*map(type, whole)] == [bytes, bytes, memoryview, bytes, bytes][part]
        assert bytes(whole[-1]) == DATA[part][-1]
    leases.close()


def test_many_small_items_are_copied_out_in_one_piece(items):
    small = Pickles(items.bounds, items.data, are_small=True)[:2]
    copied = copied_out(with_frames(*for_message(small)))
    assert (copied.data, [*copied]) == (b"".join(DATA[:2]), DATA[:2])
    gone = Pickles(small.bounds, SharedBuffer(small.data.ref, Gone("")), are_small=True)
    assert copied_out(gone) == [gone.data] * 2


def test_each_item_of_a_frame_that_had_no_memory_says_so():
    items = with_frames(Pickles(BOUNDS, b""), [missing(9000)])
    assert [*items[1:3], items[4]] == [missing(9000)] * 3


def test_memory_that_is_gone_fails_only_whoever_reads_an_item(items):
    gone = Pickles(BOUNDS, SharedBuffer(items.data.ref, Gone("it was removed")))
    with pytest.raises(SerializationError, match="it was removed"):
        view_of(gone[1:][2])


@given(st.integers(0, 7), st.integers(0, 7))
def test_all_forms_are_cut_like_lists(start, end):
    calls = [(0, (number,), {}) for number in range(3, 13, 2)]
    pickles = [pickle.dumps(call, 3) for call in calls]
    bounds = array("q", accumulate(map(len, pickles), initial=9)).tobytes()
    column = array("q", range(3, 13, 2)).tobytes()
    forms = (
        RangeCalls(3, 2, 5),
        Numbers("q", column, "arguments"),
        Pickles(bounds, b"".join(pickles)),
    )
    for form in forms:
        part = msgspec.msgpack.decode(msgspec.msgpack.encode(form[start:end]), type=Items)
        assert [*map(pickle.loads, part)] == calls[start:end]
        assert [pickle.loads(part[at]) for at in range(len(part))] == calls[start:end]
    assert [*Times(array("d", range(5)).tobytes())[start:end]] == [*range(5)][start:end]


@pytest.mark.parametrize(
    ("items", "frame_count"),
    [([b""], 1), (Pickles(BOUNDS, b""), 0), (Pickles(BOUNDS, b""), 2), (Pickles(BOUNDS, 7), 1)],
)
def test_frames_for_other_items_are_refused(items, frame_count):
    with pytest.raises(ValueError, match="slice has frames for other items"):
        SubmitMap(0, b"f", 0.0, items, frame_count=frame_count)


def test_the_size_of_numbers_is_that_of_their_rows():
    assert sizes_of(Numbers("qd", bytes(48), "tuple")) == [16, 16, 16]
