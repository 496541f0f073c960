"""After a restart nothing runs twice, nothing gets lost, and what is doubtful is told."""

from __future__ import annotations

import msgspec
import pytest
from helpers_scheduler import (
    ME,
    NOBODY,
    arrive,
    ended,
    engine_session,
    finish,
    lose,
    placed,
    submit,
    submit_direct,
    submit_map,
    task,
)
from hypothesis import given
from hypothesis import strategies as st
from simulation.invariants import validate

from parallelz.ids import SessionId, ranges
from parallelz.protocol.messages import (
    AbortTasks,
    EngineDied,
    EngineLeft,
    EngineReturned,
    SubmitDirect,
    SubmitTask,
    TaskOptions,
)
from parallelz.scheduler.events import (
    Action,
    AskValues,
    ClientReturned,
    ClientReturns,
    EndBatch,
    PlaceBatch,
    RecoveryBegan,
    RecoveryLoaded,
    RecoveryMayEnd,
    ResultKept,
    StopTask,
    Tick,
    ValueProvided,
)
from parallelz.scheduler.scheduler import Scheduler
from parallelz.scheduler.story import why

FIRST_RUN = 1000


class Restarted:
    """A scheduler in the place of one that knew these engines."""

    def __init__(self, *engines: int) -> None:
        self.scheduler = Scheduler(first_run=FIRST_RUN)
        self.now_s = 0.0
        self.do(RecoveryBegan([arrive(number).engine for number in engines]))

    def do(self, event: object, source: SessionId = NOBODY) -> list[Action]:
        self.now_s += 0.001
        actions = self.scheduler.handle(event, source, self.now_s)  # type: ignore[arg-type]
        validate(self.scheduler)
        return actions

    def loaded(self) -> list[Action]:
        return self.do(RecoveryLoaded()) + self.do(RecoveryMayEnd())

    def returns(self, number: int, *started: int, count: int = -1) -> list[Action]:
        session = engine_session(number)
        told = EngineReturned([task(n) for n in started], [1] * len(started), count)
        return self.do(arrive(number), session) + self.do(told, session)


def ends_of(actions: list[Action]) -> list[EndBatch]:
    return [action for action in actions if isinstance(action, EndBatch)]


def died(number: int, *started: int) -> EngineDied:
    ids = [task(n) for n in started]
    return EngineDied(engine_session(number), "killed", len(ids), ids)


def test_nothing_runs_until_all_engines_have_said_what_they_had_started():
    cluster = Restarted(0, 1)
    cluster.do(submit(0), ME)
    cluster.do(submit(1), ME)
    assert placed(cluster.loaded() + cluster.returns(0, 1)) == []
    assert "engines [1] have not returned" in why(cluster.scheduler, task(0), cluster.now_s)
    assert placed(cluster.returns(1)) == [(0, 1)]


@pytest.mark.parametrize("is_in_history", [True, False])
def test_a_running_task_keeps_its_start(is_in_history: bool):
    cluster = Restarted(0)
    if is_in_history:
        cluster.do(submit(0), ME)
    cluster.loaded()
    cluster.do(arrive(0), engine_session(0))
    cluster.do(EngineReturned([task(0)], [1], running_s=95.0), engine_session(0))
    if not is_in_history:
        cluster.do(submit(0), ME)
    assert "running on engine 0 for 95" in why(cluster.scheduler, task(0), cluster.now_s)


def test_what_an_engine_had_started_ends_with_its_result():
    cluster = Restarted(0)
    cluster.do(submit(0), ME)
    cluster.loaded()
    assert placed(cluster.returns(0, 0)) == []
    assert ended(cluster.do(finish(0), engine_session(0))) == [(0, "ok")]


def test_a_task_of_an_engine_that_died_meanwhile_ends_if_it_had_started():
    cluster = Restarted(0, 1)
    for number in range(3):
        cluster.do(submit(number, retries=1 if number == 2 else 0), ME)
    cluster.loaded()
    cluster.returns(1)
    actions = cluster.do(died(0, 0, 2))
    assert ended(actions) == [(0, "engine-lost")]
    assert placed(actions) == [(1, 1)]
    assert any(isinstance(action, EngineLeft) for action in actions)
    assert placed(cluster.do(finish(1), engine_session(1))) == [(2, 1)]


def test_what_a_dead_engine_had_finished_ends_with_its_result():
    cluster = Restarted(0, 1)
    cluster.do(submit(0), ME)
    cluster.do(submit(1, retries=1), ME)
    cluster.do(submit_direct(2, [0]), ME)
    cluster.do(submit(3), ME)
    cluster.loaded()
    actions = cluster.do(finish(0), engine_session(0))
    actions += cluster.do(finish(1), engine_session(0))
    actions += cluster.do(finish(2, ok=False), engine_session(0))
    assert ended(actions) == [(0, "ok"), (1, "ok"), (2, "error")]
    assert all(end.engine_id == 0 and end.by_result for end in ends_of(actions))
    assert ended(cluster.do(died(0, 0, 1, 2, 3))) == [(3, "engine-lost")]


@pytest.mark.parametrize("has_returned", [True, False])
@pytest.mark.parametrize("submission", [submit(7), submit(7, retries=1), submit_direct(7, [0])])
def test_a_result_of_a_dead_engine_waits_for_a_task_that_its_client_sends_again(
    submission: SubmitTask | SubmitDirect, has_returned: bool
):
    cluster = Restarted(0)
    cluster.loaded()
    if has_returned:
        cluster.returns(0, 7)
    cluster.do(ResultKept(task(7), 1, "ok"), engine_session(0))
    cluster.do(died(0, 7))
    cluster.do(ClientReturns(ME, [(7, 7)]))
    cluster.do(arrive(1), engine_session(1))
    actions = cluster.do(submission, ME)
    assert placed(actions) == ended(actions) == []
    (end,) = ends_of(cluster.do(finish(7), engine_session(0)))
    assert (end.status, end.engine_id) == ("ok", 0)


def test_a_failure_on_a_dead_engine_uses_up_a_retry_of_a_task_that_comes_again():
    cluster = Restarted(0)
    cluster.loaded()
    cluster.do(ResultKept(task(7), 1, "error"), engine_session(0))
    cluster.do(died(0, 7))
    cluster.do(ClientReturns(ME, [(7, 7)]))
    cluster.do(arrive(1), engine_session(1))
    assert placed(cluster.do(submit(7, retries=1), ME)) == [(7, 1)]
    assert ended(cluster.do(finish(7, ok=False), engine_session(0))) == []
    assert ended(cluster.do(finish(7, ok=False), engine_session(1))) == [(7, "error")]


@pytest.mark.parametrize("awaited", [[], [(7, 7)]])
def test_a_task_that_failed_on_a_dead_engine_waits_for_the_report_of_its_retry(awaited):
    cluster = Restarted()  # the history knows no engine
    cluster.do(RecoveryLoaded())
    cluster.returns(2)
    cluster.do(ResultKept(task(7), 1, "error"), engine_session(0))
    cluster.do(died(0, 7))
    cluster.do(ClientReturns(ME, awaited))
    actions = cluster.do(submit(7, retries=1), ME)
    assert placed(actions) == ended(actions) == []
    assert ended(cluster.do(finish(7), engine_session(1))) == [(7, "ok")]


def test_if_nobody_knows_what_a_dead_engine_had_started_all_that_it_may_have_had_has():
    cluster = Restarted(0, 1)
    cluster.do(submit(0), ME)
    cluster.do(submit(1, engines=[1]), ME)
    cluster.do(submit_direct(2, [1]), ME)
    cluster.do(submit(3, retries=1), ME)
    cluster.loaded()
    cluster.do(submit(4), ME)  # it came after the restart
    cluster.returns(1)
    actions = cluster.do(lose(0))
    (end,) = [action for action in actions if isinstance(action, EndBatch)]
    assert (end.task_ids(), end.status, end.engine_id) == ([task(0)], "engine-lost", 0)
    assert end.error is not None
    assert "nobody can say" in end.error.evalue
    started = [number for number, _ in placed(actions)]
    for _ in range(3):
        done = cluster.do(finish(started[-1]), engine_session(1))
        started += [number for number, _ in placed(done)]
    assert started == [2, 1, 3, 4]


def test_direct_tasks_start_in_their_order_also_those_that_come_meanwhile():
    cluster = Restarted(0)
    cluster.do(submit_direct(0, [0]), ME)
    cluster.loaded()
    cluster.do(submit_direct(1, [0]), ME)
    assert placed(cluster.returns(0)) == [(0, 0)]
    assert placed(cluster.do(finish(0), engine_session(0))) == [(1, 0)]


def test_direct_tasks_start_in_their_order_also_those_that_a_client_had_to_send_again():
    cluster = Restarted(0)
    cluster.do(submit_direct(1, [0]), ME)
    cluster.loaded()
    cluster.do(ClientReturns(ME, [(0, 1)]))
    cluster.do(submit_direct(0, [0]), ME)
    cluster.do(ClientReturned(ME))
    assert placed(cluster.returns(0)) == [(0, 0)]
    assert placed(cluster.do(finish(0), engine_session(0))) == [(1, 0)]


def test_a_direct_task_for_an_engine_that_did_not_come_back_ends():
    cluster = Restarted(0)
    cluster.do(submit_direct(0, [0]), ME)
    cluster.loaded()
    assert ended(cluster.do(died(0))) == [(0, "engine-lost")]


def test_runs_after_a_restart_are_not_those_before():
    cluster = Restarted(0)
    cluster.do(submit(0, retries=1), ME)
    cluster.do(submit(1, retries=1), ME)
    cluster.loaded()
    cluster.returns(0, 0)
    actions = cluster.do(finish(0, ok=False), engine_session(0))
    runs = {action.number: action.run for action in actions if isinstance(action, PlaceBatch)}
    assert runs == {0: FIRST_RUN + 1}


def test_a_task_that_its_client_sends_again_is_where_it_had_started():
    cluster = Restarted(0)
    cluster.loaded()
    cluster.returns(0, 7)
    cluster.do(ClientReturns(ME, [(7, 7)]))
    assert placed(cluster.do(submit(7), ME)) == []
    assert ended(cluster.do(finish(7), engine_session(0))) == [(7, "ok")]


def test_a_task_that_its_client_sends_again_and_that_a_dead_engine_had_started_ends():
    cluster = Restarted(0)
    cluster.loaded()
    cluster.do(died(0, 7))
    cluster.do(ClientReturns(ME, [(7, 8)]))
    cluster.do(arrive(1), engine_session(1))
    assert ended(cluster.do(submit(7), ME)) == [(7, "engine-lost")]
    assert placed(cluster.do(submit(8), ME)) == [(8, 1)]


@pytest.mark.parametrize("is_loss_first", [True, False])
def test_a_task_that_a_living_engine_has_is_not_lost_with_a_dead_one(is_loss_first: bool):
    """It was started on both, because the controller before had retried it."""
    cluster = Restarted(0, 1)
    cluster.loaded()
    if is_loss_first:
        cluster.do(died(0, 7))
    cluster.returns(1, 7)
    if not is_loss_first:
        cluster.do(died(0, 7))
    cluster.do(ClientReturns(ME, [(7, 7)]))
    actions = cluster.do(submit(7, retries=1), ME)
    assert placed(actions) == ended(actions) == []
    assert ended(cluster.do(finish(7), engine_session(1))) == [(7, "ok")]


def test_what_its_client_has_an_answer_for_does_not_run_again():
    cluster = Restarted(0)
    cluster.do(submit(0), ME)  # aborted, say, and that was not recorded
    cluster.do(RecoveryLoaded())
    cluster.do(ClientReturns(ME, [(1, 1)]))
    cluster.do(submit(1), ME)
    cluster.do(ClientReturned(ME))
    cluster.do(RecoveryMayEnd())
    actions = cluster.returns(0)
    assert ended(actions) == [(0, "lost")]
    assert placed(actions) == [(1, 0)]


@pytest.mark.parametrize("comes_first", ["engine", "client"])
def test_an_earlier_run_of_what_its_client_has_an_answer_for_is_not_followed_by_another(
    comes_first: str,
):
    """The engine whose result was delivered is gone; one that had refused the task is not."""
    cluster = Restarted(0)
    cluster.do(submit(1), ME)
    cluster.do(RecoveryLoaded())
    if comes_first == "engine":
        cluster.returns(0, 1, 7)
    cluster.do(ClientReturns(ME, []))
    cluster.do(submit(7, retries=1), ME)
    cluster.do(ClientReturned(ME))
    cluster.do(RecoveryMayEnd())
    if comes_first == "client":
        cluster.returns(0, 1, 7)
    cluster.do(arrive(1), engine_session(1))
    session = engine_session(0)
    for number, status in ((1, "unmet"), (7, "error")):
        refusal = msgspec.structs.replace(finish(number), status=status)
        actions = cluster.do(refusal, session)
        assert placed(actions) == []
        assert [number for number, _ in ended(actions)] == [number]


def test_a_run_that_was_lost_with_its_engine_is_not_repeated_for_a_client_with_an_answer():
    cluster = Restarted(0)
    cluster.loaded()
    cluster.do(died(0, 7))
    cluster.do(ClientReturns(ME, []))
    cluster.do(arrive(1), engine_session(1))
    assert ended(cluster.do(submit(7, retries=1), ME)) == [(7, "lost")]


def test_all_that_comes_after_a_client_has_returned_is_new():
    cluster = Restarted(0)
    cluster.loaded()
    cluster.returns(0, 7)
    cluster.do(ClientReturns(ME, []))
    cluster.do(ClientReturned(ME))
    assert not cluster.scheduler.recovery.is_needed
    assert placed(cluster.do(submit(8), ME)) == [(8, 0)]


def test_an_engine_that_was_given_up_and_comes_back_is_told_to_stop_what_goes_on_elsewhere():
    scheduler = Scheduler()
    session = engine_session(0)
    scheduler.handle(arrive(0), session, 0.0)
    scheduler.handle(submit(0), ME, 0.1)
    scheduler.handle(lose(0), NOBODY, 0.2)
    scheduler.handle(arrive(0), session, 0.3)
    told = EngineReturned([task(0)], [1], 1)
    (stop,) = scheduler.handle(told, session, 0.4)
    assert isinstance(stop, StopTask)
    assert (stop.task_id, stop.run) == (task(0), 1)
    assert placed(scheduler.handle(submit(1), ME, 0.5)) == [(1, 0)]


def test_an_aborted_task_is_not_run_when_all_have_come_back():
    cluster = Restarted(0)
    cluster.do(submit(0), ME)
    cluster.loaded()
    assert ended(cluster.do(AbortTasks(1, [task(0)]), ME)) == [(0, "aborted")]
    assert placed(cluster.returns(0)) == []


@pytest.mark.parametrize("count", [1, 5])
def test_how_many_an_engine_has_started_is_counted_on(count: int):
    """When it dies later, what waits there has not started and runs elsewhere."""
    cluster = Restarted(0)
    cluster.do(submit(0), ME)
    cluster.loaded()
    cluster.returns(0, 0, count=count)
    cluster.do(submit(1), ME)
    cluster.do(arrive(1), engine_session(1))
    event = EngineDied(engine_session(0), "killed", count, [task(0)])
    assert ended(cluster.do(event)) == [(0, "engine-lost")]


def test_what_had_started_and_waits_again_is_not_taken_for_held():
    cluster = Restarted(0, 1)
    cluster.do(submit(0), ME)
    cluster.loaded()
    cluster.returns(0, 0)
    refused = finish(0, status="unmet", retry_after_s=0.1)
    assert placed(cluster.do(refused, engine_session(0))) == []
    assert placed(cluster.returns(1)) == []
    cluster.now_s += 0.2
    assert placed(cluster.do(Tick())) == [(0, 0)]


def came_back(number: int, run: int) -> EngineReturned:
    return EngineReturned([task(number)], [run])


@pytest.mark.parametrize("is_known", [True, False])
@pytest.mark.parametrize("runs", [(1, 2), (2, 1)])
def test_of_two_engines_the_later_run_of_a_task_counts(is_known: bool, runs: tuple[int, int]):
    cluster = Restarted(0, 1)
    if is_known:
        cluster.do(submit(0), ME)
    cluster.do(RecoveryLoaded())
    for number, run in enumerate(runs):
        cluster.do(arrive(number), engine_session(number))
        cluster.do(came_back(0, run), engine_session(number))
    if not is_known:
        cluster.do(submit(0), ME)
    cluster.do(RecoveryMayEnd())
    last = runs.index(2)
    assert ended(cluster.do(finish(0), engine_session(1 - last))) == []
    assert ended(cluster.do(finish(0), engine_session(last))) == [(0, "ok")]


def test_a_result_of_a_run_before_the_restart_is_not_taken_for_one_after_it():
    cluster = Restarted(0)
    cluster.do(submit(0), ME)
    cluster.loaded()
    (place,) = [action for action in cluster.returns(0) if isinstance(action, PlaceBatch)]
    assert place.run == FIRST_RUN + 1
    for run, expected in ((1, []), (place.run, [(0, "ok")])):
        result = msgspec.structs.replace(finish(0), run=run)
        assert ended(cluster.do(result, engine_session(0))) == expected


def test_what_had_started_and_is_to_run_again_asks_for_its_inputs():
    cluster = Restarted(0, 1)
    options = TaskOptions(inputs=[task(0)], retries=1)
    cluster.do(msgspec.structs.replace(submit(1), options=options), ME)
    cluster.loaded()
    cluster.returns(1)
    cluster.returns(0, 1)
    actions = cluster.do(lose(0))
    assert placed(actions) == []
    assert AskValues(ME, [task(0)]) in actions
    assert placed(cluster.do(ValueProvided(task(0), is_held=True), ME)) == [(1, 1)]


def test_a_held_task_says_who_is_waited_for() -> None:
    restarted = Restarted(3)
    restarted.do(submit(0), ME)
    restarted.do(RecoveryLoaded())
    assert "because engines [3] have not returned" in why(restarted.scheduler, task(0), 0.0)
    restarted.returns(3)
    assert "because some clients may have not returned" in why(
        restarted.scheduler, task(0), 0.0
    )
    restarted.do(RecoveryMayEnd())
    assert "restarted" not in why(restarted.scheduler, task(0), 0.0)


# -- slices --------------------------------------------------------------------------------

SLICE_COUNT = 8
numbers = st.lists(st.integers(0, SLICE_COUNT - 1), unique=True, max_size=4)
REPORTS = st.one_of(
    st.tuples(st.just("abort"), numbers),
    st.tuples(st.just("client"), numbers),  # it has these answers
    st.tuples(st.just("results"), numbers),  # of the dead engine
)


def fates_after_restart(
    submissions: list[object], reports: list[tuple[str, list[int]]], started: list[int], loss
) -> tuple[list[tuple[int, str]], list[int]]:
    """Return how the tasks end, and which of them run after the restart."""
    cluster, actions = Restarted(0, 1), []
    for submission in submissions:
        actions += cluster.do(submission, ME)
    actions += cluster.loaded()
    for kind, chosen in reports:
        if kind == "abort":
            actions += cluster.do(AbortTasks(0, [task(number) for number in chosen]), ME)
        elif kind == "client":
            awaited = [number for number in range(SLICE_COUNT) if number not in chosen]
            actions += cluster.do(ClientReturns(ME, ranges(awaited)))
        else:
            for number in chosen:
                actions += cluster.do(finish(number), engine_session(0))
    actions += cluster.returns(1, *started) + cluster.do(loss)
    running = [*started, *(number for number, _ in placed(actions))]
    for number in running:
        actions += (more := cluster.do(finish(number), engine_session(1)))
        running += [number for number, _ in placed(more)]
    return sorted(ended(actions)), sorted(running)


@given(
    retries=st.integers(0, 1),
    reports=st.lists(REPORTS, max_size=3),
    started=numbers,
    loss=st.just(lose(0)) | numbers.map(lambda started: died(0, *started)),
)
def test_a_restored_slice_has_the_fate_of_single_tasks(retries, reports, started, loss):
    options = TaskOptions(retries=retries)
    whole = msgspec.structs.replace(submit_map(0, SLICE_COUNT), options=options)
    singles = [submit(number, retries=retries) for number in range(SLICE_COUNT)]
    fates = fates_after_restart([whole], reports, started, loss)
    assert fates == fates_after_restart(singles, reports, started, loss)
    assert [number for number, _ in fates[0]] == [*range(SLICE_COUNT)]


def test_a_slice_that_nothing_tells_apart_stays_one_batch():
    cluster = Restarted(0)
    cluster.do(submit_map(0, 1000), ME)
    cluster.loaded()
    cluster.do(ClientReturns(ME, [(0, 999)]))
    assert "not returned" in why(cluster.scheduler, task(500), cluster.now_s)
    cluster.returns(0)
    assert cluster.scheduler.tasks.find(task(999)).count > 990


@pytest.mark.parametrize("is_first_answered", [True, False])
def test_a_late_client_stops_only_the_answered_tasks_of_a_placed_slice(is_first_answered):
    cluster = Restarted(0)
    cluster.do(msgspec.structs.replace(submit_map(0, 3), options=TaskOptions(retries=1)), ME)
    cluster.loaded()
    cluster.returns(0)
    actions = cluster.do(finish(0, duration_s=1e-6), engine_session(0))
    assert placed(actions) == [(1, 0), (2, 0)]
    answered, awaited = (1, 2) if is_first_answered else (2, 1)
    cluster.do(ClientReturns(ME, [(awaited, awaited)]))
    actions = cluster.do(finish(1, ok=False), engine_session(0))
    actions += cluster.do(finish(2, ok=False), engine_session(0))
    assert [number for number, _ in ended(actions)] == [answered]
    assert placed(actions) == [(awaited, 0)]


def test_a_host_that_is_lost_during_the_restart_uses_host_retries():
    cluster = Restarted(0, 1)
    cluster.do(SubmitTask(task(0), b"f", 0.0, options=TaskOptions(host_retries=3)), ME)
    cluster.do(submit(1), ME)
    actions = cluster.loaded() + cluster.returns(1) + cluster.do(lose(0))
    assert (placed(actions), ended(actions)) == ([(0, 1)], [(1, "engine-lost")])
