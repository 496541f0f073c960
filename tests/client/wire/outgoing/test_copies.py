"""When arguments are copied on their way out."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from parallelz.client.wire.outgoing import copies
from parallelz.client.wire.outgoing.copies import Copies
from parallelz.protocol.buffers import Buffer

NBYTES = 50_000


def of(made: Copies, *memory: bytes | bytearray) -> Sequence[Buffer]:
    return made.of([*map(memoryview, memory)])


def test_what_the_user_changes_later_is_sent_as_it_was() -> None:
    memory = bytearray(NBYTES)
    (copy,) = of(Copies(), memory)
    memory[0] = 1
    assert copy == bytes(NBYTES)


def test_what_nobody_can_change_is_not_copied() -> None:
    memory = bytes(NBYTES)
    (copy,) = of(Copies(), memory)
    assert isinstance(copy, memoryview)
    assert copy.obj is memory


def test_calls_with_the_same_table_share_a_copy_until_it_changes() -> None:
    made, table = Copies(), bytearray(NBYTES)
    first, second = of(made, table), of(made, table, bytearray(NBYTES + 1))
    assert first[0] is second[0]
    table[-1] = 1
    third = of(made, table)
    assert (first[0], third[0]) == (bytes(NBYTES), table)


def test_copies_take_limited_memory_and_there_is_room_when_they_are_sent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(copies, "BYTES_MAX", 2 * NBYTES)
    made, images = Copies(), [bytearray([number]) * NBYTES for number in range(4)]
    waiting = [of(made, image)[0] for image in images]
    images[1][0] = images[2][0] = 9
    assert [bytes(buffer)[0] for buffer in waiting] == [0, 1, 9, 3]
    waiting.clear()
    (copy,) = of(made, images[3])
    images[3][0] = 9
    assert bytes(copy)[0] == 3


def test_memory_that_was_sent_before_is_copied_however_much_waits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(copies, "BYTES_MAX", 2 * NBYTES)
    made, image, table = Copies(), bytearray(NBYTES), bytearray(NBYTES)
    waiting = []
    for number in range(6):
        image[:] = bytes([number]) * NBYTES
        waiting.append(of(made, image)[0])
        waiting.append(of(made, table)[0])
    assert [bytes(buffer)[0] for buffer in waiting[::2]] == [*range(6)]
    assert len({*map(id, waiting[1::2])}) == 1
