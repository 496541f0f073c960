from __future__ import annotations

import gc
from bisect import bisect_right

from hypothesis import given
from hypothesis import strategies as st

from parallelz.client.wire.outgoing.slicing import OpenMap
from parallelz.client.wire.pending.ledger import Ledger
from parallelz.client.wire.pending.submission import Submission
from parallelz.ids import EngineId, SessionId, TaskId
from parallelz.protocol.messages import (
    BatchEnded,
    EngineInfo,
    EngineJoined,
    EngineLeft,
    PeerInfo,
    TaskEnded,
    Welcome,
)
from parallelz.protocol.slices import RangeCalls
from parallelz.serialize.functions.cache import DefinitionCache

ME = SessionId("me-too")


def ended(number: int) -> TaskEnded:
    return TaskEnded(TaskId(f"{ME}-{number}"), "ok", EngineId(0))


def engine(number: int) -> EngineInfo:
    return EngineInfo(EngineId(number), SessionId(f"e{number}"), PeerInfo("h", "h", 1))


def test_an_answer_finds_its_submission_and_nothing_is_left_in_the_ledger() -> None:
    ledger = Ledger(ME)
    submission = Submission(ME, 5, 0.0).with_tasks(3)
    ledger.expect(submission)
    for number in (6, 5, 7):
        ledger.end(ended(number), ())
    assert submission.pending_count == 0
    assert ledger.outstanding() == set()


def test_a_second_answer_and_one_for_nobody_change_nothing() -> None:
    ledger = Ledger(ME)
    submission = Submission(ME, 0, 0.0).with_tasks(2)
    ledger.expect(submission)
    ledger.end(ended(0), ())
    ledger.end(ended(0), ())
    ledger.end(ended(99), ())
    assert submission.pending_count == 1


def test_ended_tasks_are_found_as_long_as_somebody_holds_their_result() -> None:
    ledger = Ledger(ME)
    submission = Submission(ME, 0, 0.0).with_tasks(2)
    ledger.expect(submission)
    ledger.end(ended(0), ())
    ledger.end(ended(1), ())
    assert ledger.find(TaskId(f"{ME}-1")) == (submission, 1)
    assert ledger.find(TaskId(f"{ME}-2")) is None
    assert ledger.find(TaskId("other-1")) is None
    del submission
    gc.collect()
    assert ledger.find(TaskId(f"{ME}-1")) is None


def test_ended_submissions_are_swept_out() -> None:
    ledger = Ledger(ME)
    for number in range(10_000):
        ledger.expect(Submission(ME, number, 0.0))
        ledger.end(ended(number), ())
    assert len(ledger.remembered) < 5_000


def test_engines_are_sorted_and_the_cause_of_their_end_is_kept() -> None:
    ledger = Ledger(ME)
    ledger.handle(EngineJoined(engine(2)), ())
    ledger.handle(EngineJoined(engine(0)), ())
    ledger.handle(EngineLeft(EngineId(2), "killed"), ())
    assert list(ledger.engines) == [0]
    assert ledger.causes == {2: "killed"}
    assert ledger.past_engines == {2: engine(2)}


def test_a_welcome_says_who_is_there_and_who_came_back() -> None:
    ledger = Ledger(ME)
    ledger.welcome(Welcome("a", 0, engines=[engine(0)]), is_control=True)
    ledger.welcome(Welcome("b", 0, engines=[engine(1)]), is_control=True)
    assert list(ledger.engines) == [1]
    assert 0 in ledger.causes
    ledger.welcome(Welcome("b", 0, engines=[engine(0), engine(1)]), is_control=True)
    assert list(ledger.engines) == [0, 1]
    assert 0 not in ledger.causes
    assert ledger.welcomed == {"bulk": "", "control": "b"}


def maps_in(ledger: Ledger, *firsts: int) -> list[OpenMap]:
    """Return maps of four tasks each that are still being submitted."""
    maps = [OpenMap(ledger, 0.0, None) for _ in firsts]
    for first, each in zip(firsts, maps, strict=True):
        each.add(first, DefinitionCache().definition_of(abs), RangeCalls(0, 1, 4))
    return maps


def succeeded(*numbers: int, mark: bytes = b"") -> BatchEnded:
    data, times_s = [b"%d" % number + mark for number in numbers], [1.0] * len(numbers)
    return BatchEnded(numbers[0], EngineId(0), times_s, times_s, data, numbers=[*numbers])


@given(st.lists(st.lists(st.integers(0, 13), min_size=1, unique=True).map(sorted)))
def test_each_task_of_a_map_keeps_its_first_answer(answers: list[list[int]]) -> None:
    ledger = Ledger(ME)
    maps = maps_in(ledger, 0, 4, 9)
    for each in maps:
        each.close()
    expected = dict.fromkeys([*range(8), *range(9, 13)])
    for turn, numbers in enumerate(answers):
        ledger.end_batch(succeeded(*numbers, mark=b" %d" % turn))
        for number in expected.keys() & numbers:
            expected[number] = expected[number] or b"%d %d" % (number, turn)
        pending = [number for number, data in expected.items() if data is None]
        assert (list(ledger.awaited), len(ledger.awaited)) == (pending, len(pending))
    found = [answer and answer.data for each in maps for answer in each.submissions[0].answers]
    assert found == [*expected.values()]


def test_answers_find_their_map_while_another_thread_closes_an_earlier_one(monkeypatch) -> None:
    ledger = Ledger(ME)
    earlier, later = maps_in(ledger, 0, 4)
    ledger.end_batch(succeeded(0, 1, 2, 3))
    unclosed = [earlier]

    def search_then_close(*args, **kwargs):
        place = bisect_right(*args, **kwargs)
        while unclosed:
            unclosed.pop().close()
        return place

    monkeypatch.setattr("parallelz.client.wire.pending.ledger.bisect_right", search_then_close)
    ledger.end_batch(succeeded(4, 5, 6, 7))
    assert None not in later.submissions[0].answers


def test_an_abort_across_maps_spares_the_tasks_that_have_ended() -> None:
    ledger = Ledger(ME)
    maps = maps_in(ledger, 0, 4)
    for each in maps:
        each.close()
    ledger.end_batch(succeeded(2))
    times_s = [0.0] * 6
    ledger.end_batch(BatchEnded(1, EngineId(-1), times_s, times_s, [b""] * 6, status="aborted"))
    first, second = (each.submissions[0] for each in maps)
    statuses = [answer and answer.status for answer in (*first.answers, *second.answers)]
    assert statuses == [None, "aborted", "ok", *["aborted"] * 4, None]
    assert list(ledger.awaited) == [0, 7]
    assert [index for index, _ in first.notable_answers()] == [1, 3]
