"""Messages on a plain socket are found however the system divides the bytes."""

import struct
import sys
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from parallelz.protocol.buffers import WireFrame, view_of
from parallelz.serialize.payload import load
from parallelz.transport.frames import PIECE_BYTES_MAX
from parallelz.transport.stream import HEADER, READ_BYTES, MessageReader, WireMessage, header_of

if sys.platform != "win32":
    import resource


def wire(frames: list[bytes]) -> bytes:
    return header_of(frames) + b"".join(frames)


def contents(messages: list[WireMessage]) -> list[list[bytes]]:
    return [[bytes(view_of(frame)) for frame in (first, *others)] for first, others in messages]


def read_all(reader: MessageReader, data: bytes, lengths: list[int]) -> list[WireMessage]:
    """Let data arrive in parts of these lengths, in turn, as a stream would take them in."""
    found: list[WireMessage] = []
    start = turn = 0
    while start < len(data):
        part = data[start : start + lengths[turn % len(lengths)]]
        turn += 1
        gap = reader.gap
        if gap is None:
            part = part[:READ_BYTES]
            found += reader.feed(memoryview(part))
        else:
            part = part[: len(gap)]
            gap[: len(part)] = part
            found += reader.fill(len(part))
        start += len(part)
    return found


SIZES = st.one_of(
    st.integers(0, 100),
    st.sampled_from([READ_BYTES - 1, READ_BYTES, READ_BYTES + 1, PIECE_BYTES_MAX, 300_000]),
)


@given(
    st.lists(st.lists(SIZES, min_size=1, max_size=4), max_size=4),
    st.lists(st.integers(1, 2 * READ_BYTES), min_size=1, max_size=5),
)
def test_messages_arrive_whole_in_parts_of_any_length(
    sizes: list[list[int]], lengths: list[int]
) -> None:
    lengths = [*lengths, READ_BYTES]  # or a large frame would take forever
    sent = [
        [bytes([65 + place]) * size for place, size in enumerate(message)] for message in sizes
    ]
    data = b"".join(map(wire, sent))
    assert contents(read_all(MessageReader(), data, lengths)) == sent


def test_byte_by_byte() -> None:
    sent = [[b"only"], [b""], [b"first", b"", b"second"]]
    assert contents(read_all(MessageReader(), b"".join(map(wire, sent)), [1])) == sent


def array_of(frame: WireFrame) -> np.ndarray:
    return np.frombuffer(view_of(frame), np.complex128)


def test_arrays_are_aligned_wherever_they_lie_in_a_message() -> None:
    array = np.arange(4, dtype=np.complex128)
    for odd in range(1, 20):
        sent = [b"x" * odd, array.tobytes(), b"y" * odd, array.tobytes()]
        ((_, frames),) = MessageReader().feed(memoryview(wire(sent)))
        for frame in (frames[0], frames[2]):
            found = array_of(frame)
            assert found.flags.aligned
            assert np.array_equal(found, array)


@pytest.mark.parametrize(
    "data",
    [
        wire([bytes(2000)]),
        wire([b"", bytes(2000)]),
        wire([b""] * 1000),
        b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"\xff" * 100,
    ],
    ids=["first", "other", "count", "http", "noise"],
)
def test_too_much_is_refused_before_it_takes_memory(data: bytes) -> None:
    with pytest.raises(ValueError, match="too large"):
        MessageReader(bytes_max=1000).feed(memoryview(data[:900]))


def test_more_than_any_memory_is_refused() -> None:
    header = header_of([b"", b""])[:-8] + b"\xff" * 7 + b"\x7f"
    with pytest.raises(ValueError, match="too large"):
        MessageReader().feed(memoryview(header))


@pytest.fixture
def little_memory() -> Iterator[None]:
    """Leave this process a limited amount of address space."""
    before = resource.getrlimit(resource.RLIMIT_AS)
    used = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (used + 100 * 2**20, before[1]))
    yield
    resource.setrlimit(resource.RLIMIT_AS, before)


@pytest.mark.linux(reason="other systems do not limit it")
def test_what_does_not_fit_into_the_memory_is_passed_over(little_memory: None) -> None:
    size = 400 * 2**20
    header = HEADER.pack(5, 2) + struct.pack("<2Q", size, 4)
    reader, part = MessageReader(), memoryview(bytes(READ_BYTES))
    messages = reader.feed(memoryview(header + b"first"))
    for _ in range(0, size, READ_BYTES):
        assert reader.gap is None
        messages += reader.feed(part)
    messages += reader.feed(memoryview(b"last"))
    ((first, (lost, last)),) = messages
    assert (first, bytes(view_of(last))) == (b"first", b"last")
    with pytest.raises(MemoryError, match="419,430,400 bytes did not fit"):
        load(b"", [lost])
