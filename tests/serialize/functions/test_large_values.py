"""Large values that are sent once: what is remembered of them, while several threads send."""

from __future__ import annotations

import pytest

from parallelz.ids import Digest
from parallelz.serialize.functions import large_values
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


def test_a_changed_global_gets_a_new_name_without_a_hash(monkeypatch) -> None:
    copies: dict[Digest, Payload] = {}
    values = LargeValues(copies.get)
    value = [0]

    def send():
        sent = values.of_global(value, dump(value))
        copies[sent.digest] = sent.payload
        return sent.digest

    first = send()
    monkeypatch.delattr(large_values, "_digest_of")
    value[0] = 1
    assert first != send() == send()
