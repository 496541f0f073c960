from __future__ import annotations

import pytest
from helpers_store import RUN, F, end, submission, tid

from parallelz.ids import Digest
from parallelz.store.interface import StoreError
from parallelz.store.record import FunctionRecord
from parallelz.store.sqlite import limits

EMPTY_BYTES = 400_000  # of a database without tasks


def test_the_oldest_are_forgotten_when_there_are_too_many(memory_store) -> None:
    store = memory_store(count_max=10)
    for number in range(100):
        store.apply([submission(number, submitted_s=float(number))])
    kept = store.history()
    assert 9 <= len(kept) <= 10
    assert kept[-1] == tid(99)


def test_the_oldest_are_forgotten_when_their_payloads_are_too_large(memory_store) -> None:
    store = memory_store(bytes_max=EMPTY_BYTES + 1_000_000)
    for number in range(50):
        store.apply(
            [submission(number, submitted_s=float(number)), end(number, data=b"r" * 90_000)]
        )
    kept = store.query({}, ["data"])
    assert 7 <= sum(record["data"] is not None for record in kept) <= 11
    assert kept[-1] == {"msg_id": tid(49), "data": b"r" * 90_000}


def test_what_has_not_ended_is_forgotten_last(memory_store) -> None:
    store = memory_store(count_max=10)
    store.apply([submission(number) for number in range(5)])
    for number in range(5, 50):
        store.apply([submission(number), end(number)])
    assert store.history()[:5] == [tid(number) for number in range(5)]
    store.apply([submission(number) for number in range(50, 100)])
    assert len(store.history()) <= 10  # it is bounded all the same


def test_what_was_forgotten_is_not_restored(memory_store) -> None:
    store = memory_store(count_max=10)
    store.begin_run(RUN, 0.0)
    store.apply([submission(number) for number in range(50)])
    kept, _ = store.pending(0, 10**6)
    assert [task["msg_id"] for task in kept] == store.history()


def test_functions_that_no_task_uses_make_room_before_tasks_do(
    monkeypatch: pytest.MonkeyPatch, memory_store
) -> None:
    monkeypatch.setattr(limits, "DEFINITIONS_BYTES_MAX", 100_000)
    monkeypatch.setattr(limits, "FUNCTIONS_BYTES_MIN", 100_000)
    store = memory_store(bytes_max=EMPTY_BYTES + 1_000_000)
    digests = [F, *(Digest(bytes([number])) for number in range(100))]
    for digest in digests:
        store.apply([FunctionRecord(digest, "f", b"f" * 50_000), submission(1), end(1)])
    assert store.history() == [tid(1)]
    kept = {function.digest for function in store.functions(digests)}
    assert {F, *digests[-3:]} <= kept
    assert len(kept) < 20


def test_pending_tasks_are_forgotten_when_their_arguments_are_too_large(memory_store) -> None:
    store = memory_store(bytes_max=EMPTY_BYTES + 1_000_000)
    for number in range(50):
        store.apply([submission(number, data=b"a" * 90_000)])
    assert 7 <= len(store.history()) <= 11
    assert store.history()[-1] == tid(49)


def test_an_error_of_the_database_loses_nothing(memory_store) -> None:
    store = memory_store()
    store.apply([submission(1)])
    with pytest.raises(StoreError), store._tables(writes=True) as db:
        db.execute("SELECT * FROM no_such_table")
    assert store.history() == [tid(1)]
