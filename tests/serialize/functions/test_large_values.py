"""Large values that are sent once: what is remembered of them, while several threads send."""

from __future__ import annotations

from parallelz.ids import Digest
from parallelz.serialize.functions.large_values import REMEMBERED_COUNT_MAX, LargeValues
from parallelz.serialize.payload import Payload, dump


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
