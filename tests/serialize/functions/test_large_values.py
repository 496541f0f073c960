"""Large values that are sent once: what is remembered of them, while several threads send."""

from __future__ import annotations

import pytest

from parallelz.ids import Digest
from parallelz.serialize.functions.large_values import REMEMBERED_COUNT_MAX, LargeValues
from parallelz.serialize.payload import Payload, are_equal, dump


def test_a_value_may_be_forgotten_while_it_is_compared_with_its_copy() -> None:
    copies: dict[Digest, Payload] = {}
    others = [bytes([number]) for number in range(REMEMBERED_COUNT_MAX)]

    def copy_of(digest: Digest) -> Payload | None:
        while others:  # as another thread would send them at this moment
            send(others.pop())
        return copies.get(digest)

    def send(value):
        return values.of_global(value, dump(value))

    values = LargeValues(copy_of)
    value = b"large"
    sent = send(value)
    copies[sent.digest] = sent.payload
    assert send(value) == sent


@pytest.mark.parametrize("nbytes", [0, 10, 200_000])
def test_buffers_differ_in_any_byte(nbytes) -> None:
    first = bytes(nbytes)
    assert are_equal(first, memoryview(bytearray(first)))
    for place in {0, nbytes // 2, nbytes - 1} if nbytes else ():
        other = bytearray(first)
        other[place] = 1
        assert not are_equal(first, other)
        other.append(0)  # no export of it is left
