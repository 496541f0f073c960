"""Tasks with `cores`, `memory`, `max_running` or a time limit, and retries."""

from __future__ import annotations

import random

import pytest
from benchmarks.needs import busy_share
from helpers_planner import GB, Play
from helpers_scheduler import ME, NOBODY, ended, engine_session, lose, placed, task

from parallelz.ids import SessionId, task_id_of
from parallelz.protocol.messages import (
    AbortTasks,
    EngineReturned,
    RunMeanwhile,
    SubmitTask,
    TaskOptions,
)
from parallelz.scheduler.demand import Change
from parallelz.scheduler.events import (
    EndBatch,
    EnginesMissed,
    RecoveryBegan,
    RecoveryLoaded,
    RecoveryMayEnd,
    Tick,
)

YOU = SessionId("you")
SETTLED = EnginesMissed("", is_settled=True)


@pytest.mark.parametrize(
    ("engine_count", "core_count", "cores", "running_count"),
    [(8, 8, 4, 2), (8, 2, 3, 2), (4, 16, 4, 4), (4, 16, 5, 3), (5, 16, 4, 4), (2, 16, 1, 2)],
)
def test_an_engine_stands_for_its_share(engine_count, core_count, cores, running_count):
    play = Play(engine_count, core_count=core_count)
    play.submit(10, core_count=cores)
    assert len(play.running) == running_count


def test_small_tasks_fill_the_rest_and_get_everything_back():
    play = Play(6)
    play.submit(core_count=4)
    play.submit(10)
    assert list(play.running) == [0, 1, 2]
    assert [each.state for each in play.overview().engines].count("reserved") == 3
    assert "3 engines are reserved for tasks with several cores" in play.why(5)
    play.finish(0, ok=False)
    assert len(play.running) == 6


def test_a_stream_of_another_client_starves_no_large_task():
    play = Play(4, 4)
    play.submit(100, client=YOU)
    play.submit(core_count=3)
    assert "it needs 3 cores on one host" in play.why(100)
    for number in list(play.running):
        play.finish(number, client=YOU)
    assert 100 in play.running
    assert len(play.running) == 6


def test_a_claim_leaves_a_host_whose_task_never_ends():
    play = Play(2, 2)
    play.submit(100)
    endless = next(number for number, engine in play.running.items() if engine == 0)
    play.submit(core_count=2)
    for _ in range(8):
        play.now_s += 1.0
        for number in [each for each in play.running if each not in (endless, 100)]:
            play.finish(number)
    assert play.running[100] in (2, 3)


def test_an_aborted_task_frees_the_engines_that_it_had_claimed():
    play = Play(2)
    play.submit()
    play.submit(core_count=2)
    play.submit()
    assert list(play.running) == [0]
    play(AbortTasks(1, [task(1)]))
    assert list(play.running) == [0, 2]


def test_engines_that_join_are_held_for_a_running_task():
    play = Play(1, core_count=4)
    play.submit(core_count=3)
    play.submit(5)
    play.join(3, core_count=4)
    assert list(play.running) == [0, 1]


def test_memory_is_kept_for_the_first_task_and_others_use_the_engines():
    play = Play(4, usable_bytes=50 * GB)
    play.submit(memory_bytes=30 * GB)
    play.submit(memory_bytes=50 * GB)
    play.submit(memory_bytes=1 * GB)
    play.submit()
    assert list(play.running) == [0, 3]
    assert "needs 50 GB of memory, and running tasks leave at most 20 GB" in play.why(1)
    play(lose(play.running.pop(0)))
    assert list(play.running) == [3, 1]


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("ordinary_count", [0, 2])
def test_tasks_of_different_sizes_that_all_fit_start_in_their_order(ordinary_count, seed):
    play = Play(4, usable_bytes=50 * GB)
    play.submit(core_count=4)
    for size in [8 * GB, 8 * GB, *random.Random(seed).choices([1, GB, 8 * GB], k=6)]:
        play.submit(memory_bytes=size)
    for _ in range(ordinary_count):
        play.submit()
    play.finish(0)
    assert list(play.running) == [1, 2, 3, 4]
    for number in range(1, 5):
        play.finish(number)
        assert list(play.running) == [*range(number + 1, number + 5)]


def test_jobs_on_one_machine_have_their_own_cores_but_share_its_memory():
    play = Play(2, job="1")
    play.join(2, job="2")
    play.submit(2, core_count=2, memory_bytes=40 * GB)
    play.submit(core_count=3)
    assert list(play.running) == [0]
    assert ended(play(SETTLED, NOBODY)) == [(2, "impossible")]


def test_max_running_counts_labels_or_functions_over_all_clients():
    play = Play(8)
    play.submit(1, "f", YOU, label="licence", running_count_max=2)
    play.submit(2, "g", label="licence", running_count_max=2)
    play.submit(2, "f", running_count_max=1)
    play.submit(1, "g", running_count_max=1)
    assert list(play.running) == [0, 1, 3, 5]
    assert "2 tasks with the label 'licence' are running" in play.why(2)
    assert "1 task of f is running" in play.overview().queues[-1].why
    assert play.overview().balanced_count == 0
    play.finish(0, client=YOU)
    assert 2 in play.running


@pytest.mark.parametrize(
    ("needs", "text"),
    [
        ({"core_count": 5}, "5 cores, but the largest host that may run it (node1) has 4"),
        ({"memory_bytes": 65 * GB}, "needs 65 GB of memory, but the largest host"),
    ],
)
def test_a_need_that_no_host_can_meet_is_refused(needs, text):
    play = Play(2, 4)
    play.submit(**needs)
    play.submit(memory_bytes=64 * GB)
    assert list(play.running) == [1]
    assert not play(EnginesMissed("others are being started"), NOBODY)
    (end,) = [action for action in play(SETTLED, NOBODY) if isinstance(action, EndBatch)]
    assert text in end.error.evalue
    assert "Jobs that are still queued do not count" in end.error.evalue
    assert not play.core.shortage.exists


def test_a_task_avoids_engines_whose_memory_limit_would_kill_it():
    play = Play(2, memory_limit=GB)
    play.join(1, memory_limit=4 * GB)
    play.submit(2, memory_bytes=2 * GB)
    play.submit(memory_bytes=5 * GB)
    assert play.running == {0: 2}
    (end,) = [action for action in play(SETTLED, NOBODY) if isinstance(action, EndBatch)]
    assert "needs 5 GB of memory, but its engine would be killed above 4 GB" in end.error.evalue


@pytest.mark.parametrize("needs", [{"running_count_max": 2}, {"memory_bytes": 30 * GB}])
def test_one_warning_if_waiting_tasks_keep_what_their_subtasks_need(needs):
    play = Play(4)
    play.submit(2, **needs)
    play.submit(2, client=YOU, **needs)
    offers = [RunMeanwhile(play.running[n], [task_id_of(YOU, 2 + n)]) for n in (0, 1)]
    play(offers[0], YOU)
    assert not play.warnings
    for offer in offers * 2:
        play(offer, YOU)
    (warning,) = play.warnings
    assert warning.startswith("deadlock: f waits for a subtask")


def test_a_task_waits_with_one_warning_for_a_large_host_that_has_left():
    play = Play(1)
    play.join(1, "large", core_count=32)
    play(lose(1))
    play.submit(3, core_count=32)
    assert not ended(play(SETTLED, NOBODY) + play(SETTLED, NOBODY))
    (warning,) = play.warnings
    assert "Host large was large enough" in warning


@pytest.mark.parametrize(("job", "count"), [("", 4), ("17", 6)])
def test_adaptive_scaling_starts_the_engines_that_a_task_needs(job, count):
    play = Play(2, job=job, engine_count_max=8)
    play.submit(core_count=6)
    assert not play(SETTLED, NOBODY)
    assert play.change(8) == Change(count)


def test_a_task_waits_for_the_next_job_only_if_that_has_the_time():
    play = Play()
    play.submit(max_runtime_s=1000.0)
    play.submit(max_runtime_s=100.0)
    play.submit(max_runtime_s=5000.0)
    play.join(3, job="1", left_s=500.0, job_span_s=3600.0)
    assert sorted(play.running) == [1, 2]
    assert "waits for the next job" in play.why(0)
    play(SETTLED, NOBODY)
    assert len(play.warnings) == 2  # the first: there were no engines
    assert play.change(8).start_count == 1
    play.join(1, job="2", left_s=3600.0, job_span_s=3600.0)
    assert play.running[0] == 3


def test_reservations_are_right_after_a_restart():
    play = Play()
    play(RecoveryBegan([]), NOBODY)
    play.submit(core_count=3, running_count_max=1)
    play.submit(running_count_max=1)
    play.submit(3)
    play(RecoveryLoaded(), NOBODY)
    play.join(4)
    play(EngineReturned([task(0)], [1]), engine_session(2))
    play(RecoveryMayEnd(), NOBODY)
    assert list(play.running) == [2]
    play.running[0] = 2
    play.finish(0)
    assert sorted(play.running) == [1, 2, 3, 4]


def test_tasks_that_wait_for_subtasks_lend_their_cores_in_turn():
    play = Play(2)
    play.submit(2)
    play.submit(2, client=YOU, core_count=2)
    offers = [RunMeanwhile(engine, [task_id_of(YOU, 2 + engine)]) for engine in (0, 1, 0)]
    assert [placed(play(offer, YOU)) for offer in offers] == [[], [(3, 1)], []]


def test_a_retry_waits_for_another_host_while_other_tasks_go_on():
    play = Play(2, 1)
    play.submit(engine_ids=[2])
    play.submit(retries=1)
    play.finish(1, ok=False)
    assert "it failed on engine 0 and waits for another" in play.why(1)
    play.submit(5)
    assert list(play.running) == [0, 2, 3]
    play.finish(0)
    assert play.running[1] == 2


@pytest.mark.parametrize(
    ("counts", "broken", "name"),
    [((4,), {1}, "engine 1 on node0"), ((3, 3), {0, 1, 2}, "host node0")],
)
def test_a_broken_place_is_set_aside_for_one_function_and_tried_again(counts, broken, name):
    play = Play(*counts)
    play.submit(60, retries=1)
    assert play.run(broken.__contains__) == ["ok"] * 60
    (warning,) = play.warnings
    assert warning.startswith(f"{name} is set aside for f")
    assert warning.endswith("Error: stale")
    play.submit(10)
    assert not broken & {*play.running.values()}
    assert f"{name} is set aside for f" in play.why(69)
    play.submit(1, "g")
    assert play.running[70] in broken
    play.finish(70)
    play.now_s = play.core.next_deadline_s() + 60
    play(Tick(), NOBODY)
    assert broken <= {*play.running.values()}


@pytest.mark.parametrize("counts", [(4,), (1, 1, 1, 1)])
def test_two_broken_engines_do_not_hand_tasks_to_each_other(counts):
    play = Play(*counts)
    play.submit(60, retries=1)
    assert play.run(lambda engine: engine < 2) == ["ok"] * 60
    assert len(play.warnings) == 2


def test_a_function_that_fails_everywhere_sets_nobody_aside():
    play = Play(2, 2)
    play.submit(60, retries=2)
    assert play.run(lambda _: True) == ["error"] * 60
    assert not play.warnings


def test_a_flaky_function_sets_nobody_aside():
    draw, play = random.Random(1), Play(2, 2)
    play.submit(400, retries=20)
    while play.running:
        play.finish(draw.choice(list(play.running)), ok=draw.random() < 0.6)
    assert not play.core.tasks
    assert not play.warnings


def test_the_last_engine_runs_a_function_although_it_was_set_aside():
    play = Play(2)
    play.submit(30, retries=1)
    play.run(lambda engine: engine == 0)
    assert play.warnings
    play(lose(1))
    play.submit()
    assert play.running == {30: 0}


@pytest.mark.parametrize("host_count", [1, 4])
def test_a_mix_of_tasks_keeps_most_cores_busy(host_count):
    assert busy_share(host_count, seed=0) >= 0.9


def test_tasks_of_two_clients_that_are_alike_in_every_respect_get_their_turns():
    play = Play(2)
    for client in (ME, YOU):
        options = TaskOptions(core_count=2)
        submission = SubmitTask(task_id_of(client, 0), b"f", 0.0, options=options)
        play.core.handle(submission, client, 1.0, places=False)
    play(Tick())
    assert len(play.running) == 1


def test_a_host_is_claimed_only_when_other_tasks_compete():
    play = Play(3, 3)
    play.submit(4, core_count=2)
    assert not play.core.board.planner.claims
    play.submit(10)
    assert len(play.core.board.planner.claims) == 1
