"""Each rule of the scheduler in a few lines, without a cluster."""

from __future__ import annotations

import msgspec
import pytest
from helpers_scheduler import (
    ME,
    NOBODY,
    arrive,
    dropped,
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
from simulation.invariants import validate

from parallelz.ids import EngineId, SessionId, task_id_of
from parallelz.protocol.error_info import ErrorInfo
from parallelz.protocol.messages import (
    AbortTasks,
    BatchFinished,
    CancelTasks,
    DrainEngines,
    EngineLeft,
    RunMeanwhile,
    SubmitTask,
    TaskOptions,
    TasksDropped,
)
from parallelz.scheduler.credit import PLACED_COUNT_MAX
from parallelz.scheduler.ended import EndedTasks
from parallelz.scheduler.events import (
    Action,
    EndsFound,
    EnginePaused,
    EnginesDismissed,
    Event,
    InputsAwaited,
    KillEngine,
    LookUpTasks,
    PastEnd,
    RecallTasks,
    RecoveryBegan,
    StopTask,
    Tick,
    Warn,
)
from parallelz.scheduler.placement import SCHEMES
from parallelz.scheduler.scheduler import Scheduler
from parallelz.scheduler.story import queue_status, why
from parallelz.scheduler.task import TaskState


class Play:
    """A scheduler and the time; every event is checked against the invariants."""

    def __init__(self, engine_count: int) -> None:
        self.scheduler = Scheduler()
        self.now_s = 0.0
        for number in range(engine_count):
            self(arrive(number))

    def __call__(self, event: Event, source: SessionId = ME) -> list[Action]:
        self.now_s += 0.001
        actions = self.scheduler.handle(event, source, self.now_s)
        validate(self.scheduler)
        return actions

    def finish(
        self, number: int, engine: int, *, ok: bool = True, duration_s: float = 1.0
    ) -> list[Action]:
        return self(finish(number, ok=ok, duration_s=duration_s), engine_session(engine))


def test_ready_tasks_start_first_come_first_served() -> None:
    play = Play(1)
    assert placed(play(submit(0))) == [(0, 0)]
    assert placed(play(submit(1))) == []
    assert placed(play(submit(2))) == []
    assert placed(play.finish(0, 0)) == [(1, 0)]
    assert placed(play.finish(1, 0)) == [(2, 0)]


def test_the_fate_of_a_lone_task_is_foretold() -> None:
    play = Play(2)
    foretold = play.scheduler.lone_placement(submit(0), ME)
    assert play(submit(0)) == [foretold]
    result = msgspec.structs.replace(finish(0), run=foretold.run)
    own, other = engine_session(foretold.engine_id), engine_session(1 - foretold.engine_id)
    assert play.scheduler.lone_success(result, own).id == task(0)
    assert play.scheduler.lone_success(result, other) is None
    for change in ({"run": foretold.run + 1}, {"status": "error"}, {"task_id": task(1)}):
        changed = msgspec.structs.replace(result, **change)
        assert play.scheduler.lone_success(changed, own) is None


@pytest.mark.parametrize(
    "earlier",
    [
        [(submit(5), ME)],
        [(submit(1), ME), (finish(1), engine_session(0))],
        [(AbortTasks(1, [task(1)]), ME)],
        [(RecoveryBegan([]), NOBODY)],
        [(lose(0), NOBODY), (lose(1), NOBODY)],
    ],
    ids=["another task", "it has ended", "it is aborted", "a restart", "no engine"],
)
def test_no_placement_is_foretold_that_may_not_happen(earlier) -> None:
    play = Play(2)
    for event, source in earlier:
        play(event, source)
    assert play.scheduler.lone_placement(submit(1), ME) is None


def test_no_placement_is_foretold_with_options_or_another_scheme() -> None:
    assert Play(2).scheduler.lone_placement(submit(0, engines=[1]), ME) is None
    scheduler = Scheduler(SCHEMES["plainrandom"])
    scheduler.handle(arrive(0), NOBODY, 0.0)
    assert scheduler.lone_placement(submit(0), ME) is None


def test_events_that_come_together_may_be_taken_in_before_anything_is_placed() -> None:
    play = Play(2)
    scheduler = play.scheduler
    for number in range(3):
        event = submit(number)
        assert placed(scheduler.handle(event, ME, play.now_s, places=False)) == []
    assert placed(scheduler.place(play.now_s)) == [(0, 0), (1, 1)]
    validate(scheduler)
    for number in (0, 1):
        event = finish(number)
        actions = scheduler.handle(event, engine_session(number), play.now_s, places=False)
        assert ended(actions) == [(number, "ok")]
    assert placed(scheduler.place(play.now_s)) == [(2, 0)]


def test_an_engine_that_is_lost_before_anything_is_placed_gets_nothing() -> None:
    play = Play(1)
    scheduler = play.scheduler
    scheduler.handle(submit_direct(0, [0]), ME, play.now_s, places=False)
    assert ended(scheduler.handle(lose(0), NOBODY, play.now_s, places=False)) == [
        (0, "engine-lost")
    ]
    assert placed(scheduler.place(play.now_s)) == []


def test_nothing_is_placed_behind_a_task_of_unknown_length() -> None:
    play = Play(2)
    assert placed(play(submit_map(0, 10))) == [(0, 0), (1, 1)]


def test_short_tasks_are_placed_ahead_in_numbers() -> None:
    play = Play(1)
    play(submit(0))
    play.finish(0, 0, duration_s=0.0)
    count = len(placed(play(submit_map(1, 200_000))))
    assert PLACED_COUNT_MAX / 2 <= count <= PLACED_COUNT_MAX


@pytest.mark.parametrize(("waiting_count", "count"), [(6, 6), (90, 60), (5000, 400)])
def test_the_credit_grows_while_many_short_tasks_wait(waiting_count: int, count: int) -> None:
    play = Play(1)
    play(submit(0))
    play.finish(0, 0, duration_s=0.001001)
    assert len(placed(play(submit_map(1, waiting_count)))) == count


def test_what_waits_behind_a_long_task_is_recalled_and_runs_elsewhere() -> None:
    play = Play(1)
    play(submit(0))
    play.finish(0, 0, duration_s=0.001)
    assert len(placed(play(submit_map(1, 3)))) == 3
    for _ in range(2):
        play.now_s += 1.0
        assert play(Tick(), NOBODY) == []  # there is no other engine that could run them
    play(arrive(1))
    play.now_s += 1.0
    recalls = [a for a in play(Tick(), NOBODY) if isinstance(a, RecallTasks)]
    assert recalls == [RecallTasks(EngineId(0), [task(2), task(3)], [1, 1])]
    assert placed(play(dropped([2, 3]), engine_session(0))) == [(2, 1), (3, 1)]


def cancelled_stock() -> Play:
    play = Play(1)
    play(submit(0))
    play.finish(0, 0, duration_s=0.001)
    assert len(placed(play(submit_map(1, 600)))) > 300
    actions = play(CancelTasks(1, [task(number) for number in range(1, 601)], 2.0))
    orders = [type(action) for action in actions if isinstance(action, RecallTasks | StopTask)]
    assert orders == [RecallTasks, StopTask]
    return play


def test_of_a_cancelled_stock_only_what_has_started_is_interrupted() -> None:
    play = cancelled_stock()
    answer = TasksDropped([task(number) for number in range(3, 601)], [task(1), task(2)])
    actions = play(answer, engine_session(0))
    assert [action.task_id for action in actions if isinstance(action, StopTask)] == [task(2)]


def test_an_engine_that_falls_silent_amid_a_cancelled_stock_is_killed() -> None:
    play = cancelled_stock()
    play.finish(1, 0, duration_s=0.001)  # this was on its way; the next task holds the GIL
    play.now_s += 1.9
    assert play(Tick(), NOBODY) == []
    play.now_s += 0.2
    assert [type(action) for action in play(Tick(), NOBODY)] == [KillEngine]


def test_direct_tasks_of_one_engine_keep_their_order_before_all_others() -> None:
    play = Play(1)
    play(submit(0))
    play(submit(1))
    play(submit_direct(2, [0]))
    play(submit_direct(3, [0]))
    assert placed(play.finish(0, 0)) == [(2, 0)]
    assert placed(play.finish(2, 0)) == [(3, 0)]
    assert placed(play.finish(3, 0)) == [(1, 0)]


def test_engine_whose_task_waits_runs_what_it_waits_for_if_no_other_can() -> None:
    play, inside = Play(2), SessionId("inside")
    for number in range(3):
        play(submit(number))  # two run, and one is before all others

    def lend(engine: int) -> list[tuple[int, int]]:
        ids = [task_id_of(inside, number) for number in range(2)]
        return placed(play(RunMeanwhile(EngineId(engine), ids), inside))

    assert placed(play(submit_map(0, 2), inside)) == []
    assert lend(0) == [(0, 0)]
    assert lend(1) == [(1, 1)]
    assert lend(1) == []
    assert placed(play.finish(0, 0)) == []
    assert placed(play(finish(0, client=inside), engine_session(0))) == [(2, 0)]


@pytest.mark.parametrize(
    "event", [DrainEngines(1, [EngineId(0)]), EnginesDismissed([EngineId(0)], "it ends")]
)
def test_engine_that_gets_nothing_new_is_not_lent_either(event: Event) -> None:
    play, inside = Play(1), SessionId("inside")
    play(submit(0))
    play(submit(0), inside)
    play(event)
    assert placed(play(RunMeanwhile(EngineId(0), [task_id_of(inside, 0)]), inside)) == []


def test_a_late_answer_about_an_earlier_run_does_not_make_a_lent_task_run_twice() -> None:
    play, inside = Play(1), SessionId("inside")
    play(submit(0))
    play.finish(0, 0, duration_s=0.001)
    play(submit(1))
    assert placed(play(submit(0), inside)) == [(0, 0)]  # it waits behind the other
    for _ in range(2):
        play(CancelTasks(1, [task(1)], 9.0))  # recalls both
    given_back = TasksDropped([task_id_of(inside, 0)], [task(1)])
    lending = RunMeanwhile(EngineId(0), [task_id_of(inside, 0)])
    play(given_back, engine_session(0))
    assert placed(play(lending, inside)) == []
    play(given_back, engine_session(0))
    assert placed(play(lending, inside)) == [(0, 0)]


def test_engines_whose_tasks_wait_for_each_other_both_go_on() -> None:
    play = Play(2)
    clients = [SessionId("in-0"), SessionId("in-1")]
    play(submit(0))
    play(submit(1))
    for number, client in enumerate(clients):
        play(submit_direct(0, [1 - number]), client)
    asked = [RunMeanwhile(EngineId(n), [task_id_of(c, 0)]) for n, c in enumerate(clients)]
    assert placed(play(asked[0], clients[0])) == []
    assert placed(play(asked[1], clients[1])) == [(0, 1)]
    assert placed(play(asked[0], clients[0])) == [(0, 0)]


def test_a_lent_engine_keeps_the_order_of_direct_tasks() -> None:
    play, inside = Play(1), SessionId("inside")
    play(submit(0))
    play(submit_direct(0, [0]), inside)
    play(submit_direct(1, [0]), inside)
    lending = RunMeanwhile(EngineId(0), [task_id_of(inside, 1)])
    assert placed(play(lending, inside)) == [(0, 0)]
    play(finish(0, client=inside), engine_session(0))
    assert placed(play(lending, inside)) == [(1, 0)]


def test_direct_task_for_an_engine_that_is_not_there_ends_at_once() -> None:
    assert ended(Play(1)(submit_direct(0, [7]))) == [(0, "engine-lost")]


def test_submitting_again_changes_nothing() -> None:
    play = Play(1)
    play(submit(0))
    assert play(submit(0)) == []
    play.finish(0, 0)
    assert play(submit(0)) == []


def test_without_engines_tasks_wait_and_the_user_is_told_once() -> None:
    play = Play(0)
    assert [type(a) for a in play(submit(0))] == [Warn]
    assert play(submit(1)) == []
    assert placed(play(arrive(0))) == [(0, 0)]


def test_an_engine_that_was_told_to_end_gets_nothing_and_is_announced_once() -> None:
    play = Play(2)
    play(submit(0))
    told = play(EnginesDismissed([EngineId(0)], "a client asked for it"))
    assert [type(action) for action in told] == [EngineLeft]
    assert placed(play(submit(1))) == [(1, 1)]
    assert ended(play(submit_direct(2, [0]))) == [(2, "engine-lost")]
    assert placed(play(submit(3))) == []
    lost = play(lose(0, "SIGTERM"))
    assert ended(lost) == [(0, "engine-lost")]
    assert not any(isinstance(action, EngineLeft) for action in lost)


def test_lost_engine_ends_its_task_with_the_cause() -> None:
    play = Play(1)
    play(submit(0))
    end = next(a for a in play(lose(0, "killed by signal 9")) if ended([a]))
    assert end.status == "engine-lost"
    assert "killed by signal 9" in end.error.evalue
    assert "pid 100" in end.error.evalue


def test_of_a_batch_only_the_tasks_that_had_started_are_lost_with_their_engine() -> None:
    play = Play(1)
    play(submit(0))
    play.finish(0, 0, duration_s=0.0)
    assert placed(play(submit_map(1, 5))) == [(number, 0) for number in range(1, 6)]
    play(arrive(1))
    actions = play(lose(0, started_count=3))
    assert ended(actions) == [(1, "engine-lost"), (2, "engine-lost")]
    assert placed(actions) == [(3, 1), (4, 1), (5, 1)]


def test_results_of_a_batch_arrive_in_any_parts() -> None:
    play = Play(1)
    play(submit(0))
    play.finish(0, 0, duration_s=0.0)
    play(submit_map(1, 9))

    def report(first: int, count: int, run: int = 1) -> list[tuple[int, str]]:
        times = [0.0] * count
        event = BatchFinished(ME, first, run, times, times, [b""] * count)
        return ended(play(event, engine_session(0)))

    assert report(1, 3) == [(1, "ok"), (2, "ok"), (3, "ok")]
    assert report(6, 2) == [(6, "ok"), (7, "ok")]
    assert report(4, 5, run=2) == []  # there was no second run
    assert report(3, 6) == [(4, "ok"), (5, "ok"), (8, "ok")]  # some are repeated
    assert ended(play.finish(9, 0, ok=False)) == [(9, "error")]
    assert len(play.scheduler.tasks) == 0


def test_aborting_a_waiting_task_leaves_its_neighbours_alone() -> None:
    play = Play(0)
    play(submit_map(0, 5))
    assert ended(play(AbortTasks(1, [task(1), task(2)]))) == [(1, "aborted"), (2, "aborted")]
    play(arrive(0))
    assert placed(play.finish(0, 0, duration_s=0.0)) == [(3, 0), (4, 0)]


def test_direct_task_that_comes_after_the_death_of_its_engine_is_told_the_cause() -> None:
    play = Play(2)
    play(lose(0, "killed by signal 9"))
    end = next(a for a in play(submit_direct(0, [0])) if ended([a]))
    assert end.status == "engine-lost"
    assert "killed by signal 9" in end.error.evalue


def test_lost_engine_retries_its_task_elsewhere() -> None:
    play = Play(2)
    assert placed(play(submit(0, retries=1))) == [(0, 0)]
    assert placed(play(lose(0))) == [(0, 1)]
    assert ended(play(lose(1))) == [(0, "engine-lost")]


def test_late_answer_of_a_lost_engine_is_ignored() -> None:
    play = Play(1)
    play(submit(0))
    play(lose(0))
    assert play.finish(0, 0) == []


def test_failed_task_is_retried_and_its_last_error_is_the_answer() -> None:
    play = Play(1)
    play(submit(0, retries=1))
    assert placed(play.finish(0, 0, ok=False)) == [(0, 0)]
    assert ended(play.finish(0, 0, ok=False)) == [(0, "error")]


def test_a_retry_elsewhere_does_not_overtake_a_task_with_a_higher_priority() -> None:
    scheduler = Scheduler(hwm=1)
    for number in range(2):
        scheduler.handle(arrive(number, ["gpu"]), engine_session(number), 0.0)
    for number, options in enumerate(
        (
            TaskOptions(retries=1, priority=5),
            TaskOptions(retries=1, priority=-5, labels=["gpu"]),
        )
    ):
        submission = msgspec.structs.replace(submit(number), options=options)
        assert placed(scheduler.handle(submission, ME, 0.1)) == [(number, number)]
    for number in range(2):  # both fail at the same time
        failure = finish(number, ok=False)
        assert not scheduler.handle(failure, engine_session(number), 0.2, places=False)
    assert [number for number, _ in placed(scheduler.place(0.2))] == [0, 1]


def test_negative_retries_are_none() -> None:
    play = Play(1)
    play(submit(0, retries=-1))
    assert ended(play.finish(0, 0, ok=False)) == [(0, "error")]


def test_task_runs_after_what_it_waits_for() -> None:
    play = Play(2)
    play(submit(0))
    play(submit(1))
    assert play(submit(2, after=[0, 1])) == []
    assert placed(play.finish(0, 0)) == []
    assert placed(play.finish(1, 1)) == [(2, 0)]


def test_task_may_depend_on_one_that_ended_long_ago() -> None:
    play = Play(1)
    play(submit(0))
    play.finish(0, 0)
    assert placed(play(submit(1, after=[0]))) == [(1, 0)]


def test_failure_ends_every_task_that_waits_for_success_also_through_chains() -> None:
    play = Play(1)
    play(submit(0))
    play(submit(1, after=[0]))
    play(submit(2, after=[1]))
    assert ended(play.finish(0, 0, ok=False)) == [
        (0, "error"),
        (1, "impossible"),
        (2, "impossible"),
    ]


def test_any_of_several_is_enough_when_asked_for() -> None:
    play = Play(2)
    play(submit(0))
    play(submit(1))
    play(submit(2, after=[0, 1], every=False))
    play.finish(0, 0, ok=False)
    assert placed(play.finish(1, 1)) == [(2, 0)]


def test_task_can_wait_for_a_failure() -> None:
    play = Play(1)
    play(submit(0))
    play(submit(1, after=[0], success=False, failure=True))
    assert placed(play.finish(0, 0, ok=False)) == [(1, 0)]


def test_what_the_core_does_not_know_is_looked_up_in_the_history() -> None:
    play = Play(1)
    assert play(submit(1, after=[99])) == [LookUpTasks([task(99)])]
    found = EndsFound([task(99)], {task(99): PastEnd(True, "ended well", SessionId(""))})
    assert placed(play(found, NOBODY)) == [(1, 0)]


def test_dependency_that_nobody_knows_is_impossible() -> None:
    play = Play(1)
    play(submit(1, after=[99]))
    end = next(a for a in play(EndsFound([task(99)], {}), NOBODY) if ended([a]))
    assert end.status == "impossible"
    assert end.error.evalue == "it depends on me-99, which nobody knows"


def test_follow_runs_where_the_other_ran() -> None:
    play = Play(2)
    play(submit(0))
    play(submit(1))
    play(submit(2, follow=[1]))
    play.finish(0, 0)
    assert placed(play.finish(1, 1)) == [(2, 1)]


def test_follow_to_an_engine_that_is_not_among_the_targets_is_impossible() -> None:
    play = Play(2)
    play(submit(0, engines=[1]))
    play(submit(1, follow=[0], engines=[0]))
    end = next(a for a in play.finish(0, 1) if ended([a]) == [(1, "impossible")])
    assert end.error.evalue == "it is to follow me-0, which ran on [1], and not on [0]"


def test_follow_of_tasks_on_two_engines_is_impossible() -> None:
    play = Play(2)
    play(submit(0))
    play(submit(1))
    play(submit(2, follow=[0, 1]))
    play.finish(0, 0)
    assert (2, "impossible") in ended(play.finish(1, 1))


def test_targets_limit_where_a_task_runs() -> None:
    play = Play(3)
    assert placed(play(submit(0, engines=[2]))) == [(0, 2)]
    assert placed(play(submit(1, engines=[2, 1]))) == [(1, 1)]


def test_tasks_that_the_same_engines_refused_wait_together() -> None:
    """With a lane for each order of refusals, a thousand tasks took a quarter of a minute."""
    play = Play(4)
    play(submit(0, engines=[3]))
    sent = placed(play(submit(1)) + play(submit(2)) + play(submit(3)))
    while sent:
        number, engine = sent.pop()
        sent += placed(play(finish(number, status="unmet"), engine_session(engine)))
    waiting = [lane for lane in play.scheduler.roster.lanes.values() if lane.queue.count]
    assert [lane.queue.count for lane in waiting] == [3]


def not_set_up(play: Play, number: int, engine: int) -> list[Action]:
    error = ErrorInfo("InitializerFailed", "no licence")
    event = msgspec.structs.replace(finish(number, status="unmet"), error=error)
    return play(event, engine_session(engine))


def test_an_engine_whose_initializer_failed_is_not_offered_the_rest_of_a_map() -> None:
    play = Play(2)
    assert placed(play(submit_map(0, 1000))) == [(0, 0), (1, 1)]
    assert placed(not_set_up(play, 1, 1)) == []
    assert placed(play.finish(0, 0)) == [(1, 0)]
    assert placed(play.finish(1, 0)) == [(2, 0)]
    assert placed(play(submit(1000))) == [(1000, 1)]  # the engine may have been cleared


def test_a_map_ends_at_once_with_the_cause_if_no_engine_is_set_up() -> None:
    play = Play(1)
    play(submit_map(0, 1000))
    actions = not_set_up(play, 0, 0)
    assert sorted(ended(actions)) == [(number, "impossible") for number in range(1000)]
    assert all("no licence" in each.error.evalue for each in actions if hasattr(each, "error"))


def needing(number: int, memory: float) -> SubmitTask:
    options = TaskOptions(resources={"memory": memory})
    return msgspec.structs.replace(submit(number), options=options)


def test_tasks_that_need_different_amounts_wait_together_if_the_same_engines_have_enough() -> (
    None
):
    """With a lane for each amount, 2000 tasks took half a minute."""
    play = Play(0)
    play(needing(0, 3.5))
    play(needing(1, 20.0))
    play(needing(2, 1.5))
    play(needing(3, 2.5))
    assert placed(play(arrive(0, resources={"memory": 16.0}))) == [(0, 0)]
    counts = [lane.queue.count for lane in play.scheduler.roster.lanes.values()]
    assert sorted(filter(None, counts)) == [1, 2]
    assert placed(play(arrive(1, resources={"memory": 2.0}))) == [(2, 1)]
    assert placed(play.finish(2, 1)) == []
    assert placed(play.finish(0, 0)) == [(3, 0)]
    assert "no engine has 20 memory" in why(play.scheduler, task(1), play.now_s)


def test_an_engine_that_lacks_a_resource_may_run_what_needs_none_of_it() -> None:
    play = Play(1)
    play(arrive(1, resources={"memory": 16.0}))
    assert placed(play(needing(0, 0.0)) + play(needing(1, 0.0))) == [(0, 0), (1, 1)]


def test_task_that_is_not_placed_in_time_ends() -> None:
    play = Play(1)
    play(submit(0))
    play(submit(1, timeout_s=0.5))
    assert play.scheduler.next_deadline_s() == pytest.approx(0.503)
    play.now_s = 0.6
    assert ended(play(Tick(), NOBODY)) == [(1, "timeout")]
    assert play.scheduler.next_deadline_s() is None


def test_abort_ends_what_waits_and_asks_the_engine_about_the_rest() -> None:
    play = Play(1)
    play(submit(0))
    play(submit(1))
    actions = play(AbortTasks(1, None, number_end=2))
    assert ended(actions) == [(1, "aborted")]
    assert RecallTasks(EngineId(0), [task(0)], [1]) in actions
    assert ended(play(dropped([0]), engine_session(0))) == [(0, "aborted")]


def test_nothing_is_placed_before_every_recall_is_answered() -> None:
    play = Play(1)
    play(submit(0))
    play.finish(0, 0, duration_s=0.001)
    play(submit_map(1, 3))
    play(AbortTasks(1, [task(2)]))
    play(AbortTasks(1, [task(3)]))
    play(submit_direct(4, [0]))
    assert placed(play(dropped([2]), engine_session(0))) == []
    assert placed(play(dropped([3]), engine_session(0))) == [(4, 0)]


def test_engine_is_not_killed_for_a_cancelled_task_that_it_does_not_run() -> None:
    play = Play(1)
    play(submit(0))
    play.finish(0, 0, duration_s=0.001)
    play(submit_map(1, 2))
    play(CancelTasks(1, [task(2)], 0.5))
    play.now_s += 1.0
    assert not [a for a in play(Tick(), NOBODY) if isinstance(a, KillEngine)]
    play.finish(1, 0)
    play.now_s += 10.0
    kills = [a for a in play(Tick(), NOBODY) if isinstance(a, KillEngine)]
    assert [kill.engine_id for kill in kills] == [0]


def test_engine_is_killed_for_what_it_runs_though_results_before_that_are_on_their_way() -> (
    None
):
    play = Play(1)
    play(submit(0))
    play.finish(0, 0, duration_s=0.001)
    play(submit_map(1, 2))
    play(CancelTasks(1, [task(2)], 0.5))
    play(TasksDropped([], [task(2)]), engine_session(0))  # so task 1 has ended there
    play.now_s += 1.0
    kills = [a for a in play(Tick(), NOBODY) if isinstance(a, KillEngine)]
    assert [kill.engine_id for kill in kills] == [0]


def test_aborted_task_that_runs_ends_as_it_does_by_itself_and_is_not_retried() -> None:
    play = Play(1)
    play(submit(0, retries=3))
    play(AbortTasks(1, [task(0)]))
    assert ended(play.finish(0, 0, ok=False)) == [(0, "error")]


def test_pure_scheme_refuses_dependencies() -> None:
    core = Scheduler(SCHEMES["pure"])
    core.handle(arrive(0), engine_session(0), 0.0)
    core.handle(submit(0), ME, 1.0)
    end = next(a for a in core.handle(submit(1, after=[0]), ME, 1.0) if ended([a]))
    assert (end.status, end.error.ename) == ("impossible", "InvalidDependency")


def test_hwm_is_how_many_tasks_are_placed_whatever_they_take() -> None:
    core = Scheduler(hwm=3)
    core.handle(arrive(0), engine_session(0), 0.0)
    assert placed(core.handle(submit_map(0, 10), ME, 1.0)) == [(0, 0), (1, 0), (2, 0)]
    assert placed(core.handle(finish(0), engine_session(0), 2.0)) == [(3, 0)]


def test_abort_of_an_empty_list_aborts_nothing() -> None:
    play = Play(1)
    play(submit(0))
    assert play(AbortTasks(1, [])) == []


def test_nothing_is_left_of_ended_tasks() -> None:
    play = Play(1)
    play(submit_map(0, 50))
    for number in range(50):
        play.finish(number, 0)
    assert play.scheduler.tasks.batches() == []
    status = queue_status(play.scheduler, [EngineId(0)], verbose=False)
    assert status.engines[EngineId(0)].completed == 50
    assert status.unassigned == 0


def test_story_tells_what_happened() -> None:
    play = Play(1)
    play(submit(0))
    play.finish(0, 0)
    moves = [(line.start, line.finish) for line in play.scheduler.board.story(task(0))]
    assert moves == [
        (TaskState.WAITING, TaskState.READY),
        (TaskState.READY, TaskState.PLACED),
        (TaskState.PLACED, TaskState.ENDED),
    ]


def test_max_runtime_does_not_count_a_pause() -> None:
    play = Play(1)
    play(msgspec.structs.replace(submit(0), options=TaskOptions(max_runtime_s=2.0)))
    (session_id,) = play.scheduler.roster.by_session
    for play.now_s in (1.0, 4.0):
        assert play(Tick()) == play(EnginePaused(session_id, 3.0)) == []
    play.now_s = 7.9
    assert play(Tick()) == []
    play.now_s = 8.1
    assert [type(action) for action in play(Tick())].count(StopTask) == 1


def test_max_runtime_does_not_count_the_wait_for_data() -> None:
    play = Play(1)
    play(msgspec.structs.replace(submit(0), options=TaskOptions(max_runtime_s=2.0)))
    for play.now_s in (1.0, 2.5, 4.0):
        assert play(Tick()) == play(InputsAwaited(task(0), 0.2)) == []
    play.now_s = 6.1
    assert play(Tick()) == []
    play.now_s = 6.3
    assert [type(action) for action in play(Tick())].count(StopTask) == 1


def with_timed_tasks(limit_s: float) -> Play:
    """Return a play whose engine has got tasks from 1 on, which are known to be short."""
    play = Play(1)
    play(submit(0))
    play.finish(0, 0, duration_s=0.001)
    options = TaskOptions(max_runtime_s=limit_s)
    play(msgspec.structs.replace(submit_map(1, 200), options=options))
    return play


def stopped(actions: list[Action]) -> list[str]:
    return [action.task_id for action in actions if isinstance(action, StopTask)]


@pytest.mark.parametrize(("limit_s", "counts"), [(0.5, range(1, 2)), (60.0, range(50, 201))])
def test_short_tasks_share_a_batch_unless_their_limit_is_short(limit_s, counts) -> None:
    (engine,) = with_timed_tasks(limit_s).scheduler.roster.engines.values()
    assert engine.current.count in counts


def test_a_task_in_a_batch_with_a_time_limit_can_be_cancelled() -> None:
    play = with_timed_tasks(60.0)
    assert stopped(play(CancelTasks(1, [task(n) for n in range(1, 201)], 1.0))) == [task(1)]


@pytest.mark.parametrize("finished_count", [0, 3])
def test_only_the_running_task_of_a_batch_times_out(finished_count) -> None:
    play = with_timed_tasks(60.0)
    play.now_s += 61
    assert stopped(play(Tick(), NOBODY)) == [task(1)]
    play.now_s += 3
    assert KillEngine in map(type, play(Tick(), NOBODY))
    for number in range(1, 1 + finished_count):  # the task behind them has held the GIL
        assert ended(play.finish(number, 0)) == [(number, "ok")]
    lost = play(lose(0, started_count=2 + finished_count), NOBODY)
    assert ended(lost) == [(1 + finished_count, "timeout")]


def test_each_task_of_a_long_batch_is_remembered_also_if_one_ends_again() -> None:
    ends = EndedTasks()
    ends.add(0, EngineId(3), ok=True, count=3000)
    ends.add(1500, EngineId(4), ok=False)
    news = [ends.news_of(number, task(number)) for number in range(3000)]
    odd = {
        n: (k.engine_id, k.ok) for n, k in enumerate(news) if (k.engine_id, k.ok) != (3, True)
    }
    assert odd == {1500: (4, False)}


def test_an_engine_that_has_started_all_its_tasks_is_not_asked_again() -> None:
    play = Play(1)
    play(submit(0))
    play.finish(0, 0, duration_s=0.001)
    play(submit_map(1, 3))
    play(arrive(1))
    recall_counts = []
    for _ in range(4):
        play.now_s += 1.0
        recall_counts.append(sum(isinstance(a, RecallTasks) for a in play(Tick(), NOBODY)))
        play(dropped([]), engine_session(0))
    assert recall_counts == [0, 1, 0, 0]
