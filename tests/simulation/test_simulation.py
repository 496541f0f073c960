"""A cluster under faults keeps its promises, and a seed shows again what happened."""

import logging
import os
import subprocess
import sys
from dataclasses import asdict
from pathlib import Path
from random import Random

import pytest
from helpers_variants import extended
from simulate import main

from parallelz.controller.options import USUAL_LIMITS
from parallelz.controller.tasks import Tasks
from simulation.faults import Faults
from simulation.simulation import PromiseBroken, Simulation
from simulation.workload import Workload

COMMAND = [sys.executable, Path(__file__).parents[1] / "simulate.py"]


@pytest.fixture(autouse=True)
def quiet_log():
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.parametrize("seed", [*range(4), *extended(*range(4, 10))])
def test_promises_hold_under_faults(seed):
    Simulation(seed, workload=Workload(tasks_count=100)).run()


@pytest.mark.parametrize("seed", [300, 301, *extended(*range(302, 308))])
def test_promises_hold_with_actors(seed):
    faults = Faults.drawn(Random(seed))
    faults.controller_crash = 0.5 * (seed % 2)
    Simulation(seed, faults, Workload(tasks_count=100, actors=0.5)).run()


@pytest.mark.slow
@pytest.mark.parametrize("first_seed", [400, *extended(420, 440)])
def test_promises_hold_where_tasks_find_the_gpu_full(first_seed):
    workload = Workload(tasks_count=100, batch=5.0, picky=0.0, large=0.1)
    start_counts = set()
    for seed in range(first_seed, first_seed + 20):
        simulation = Simulation(seed, workload=workload)
        simulation.run()
        start_counts |= {
            len(simulation.witness.starts.get(task_id, ()))
            for client in simulation.clients
            for task_id, plan in client.plans.items()
            if plan.gpu_retries and plan.options is None
        }
    assert start_counts >= {1, 2, 3}


@pytest.mark.parametrize("seed", [100, 101, *extended(*range(102, 106))])
def test_the_contract_holds_where_controllers_are_killed(seed):
    faults = Faults.drawn(Random(seed))
    faults.controller_crash = 0.5
    simulation = Simulation(seed, faults, Workload(tasks_count=100))
    simulation.run()
    assert simulation.controllers.crashes_s


@pytest.mark.parametrize("first_seed", [200, *extended(210, 220)])
def test_promises_hold_where_tasks_leave_before_they_are_booked(first_seed, monkeypatch):
    lone = Workload(tasks_count=100, single=100.0, request=8.0, plain=0.9, long=0.0, graph=0.0)
    send_early, sent = Tasks._send_early, []

    def send_and_note(tasks, *arguments):
        send_early(tasks, *arguments)
        sent.append(tasks._sent_early is not None)

    monkeypatch.setattr(Tasks, "_send_early", send_and_note)
    for seed in range(first_seed, first_seed + 6):
        Simulation(seed, workload=lone).run()
    assert sum(sent) >= 10


@pytest.mark.parametrize(("seed", "count"), [(0, 80), *extended((0, 300), (1, 300))])
def test_results_outlive_engines_that_crash_all_the_time(seed, count):
    batches = Workload(
        period_s=0.3,
        tasks_count=count,
        single=0.0,
        direct=0.0,
        graph=0.0,
        request=0.0,
        leave=0.0,
    )
    Simulation(seed, Faults(engine_crash=70.0, restart=1.0), batches).run()


@pytest.mark.parametrize("seed", [12, 13])
def test_results_outlive_engines_that_die_while_there_is_no_controller(seed):
    faults = Faults(controller_crash=0.5, engine_crash=4.0, restart=1.0, store_loss=0.0)
    Simulation(seed, faults, Workload(tasks_count=100, leave=0.0)).run()


@pytest.mark.parametrize("seed_count", [2, *extended(6)])
def test_no_engine_is_given_up_while_the_recorder_reads_what_there_was(seed_count):
    longest_s = 0.0
    for seed in range(seed_count):
        faults = Faults(controller_crash=0.5, recorder_slow_s=55.0, store_loss=0.0)
        workload = Workload(tasks_count=100, cancels=0, limited=0, reserving=0)
        simulation = Simulation(seed, faults, workload)
        simulation.calm()
        longest_s = max(longest_s, simulation.timeline.now_s)
        assert not simulation.controllers.watch.given_up
        simulation.close()
    assert longest_s > faults.period_s + USUAL_LIMITS.away_grace_s


def test_all_tasks_end_well_where_nothing_goes_wrong():
    workload = Workload(tasks_count=100, request=0.0, dependent=0.0, unmet=0.0, inputs=0.0)
    simulation = Simulation(1, Faults(), workload)
    simulation.run()
    for client in simulation.clients:
        for task_id, ((ended, _),) in client.ends.items():
            if client.plans[task_id].work.outcome == "ok" and not client.plans[task_id].options:
                assert ended.status == "ok"


def test_kinds_of_faults_are_drawn_apart():
    drawn = [asdict(Faults.drawn(Random(seed))) for seed in range(20)]
    for kind in ("drop", "line_break", "partition", "engine_crash", "controller_crash"):
        assert {faults[kind] > 0 for faults in drawn} == {True, False}


def test_a_seed_gives_the_same_journal_again():
    first, again = (Simulation(3, workload=Workload(tasks_count=100)) for _ in range(2))
    first.run()
    again.run()
    assert first.timeline.journal == again.timeline.journal
    assert first.timeline.digest() == again.timeline.digest()


@pytest.mark.slow
def test_a_seed_gives_the_same_journal_in_every_process():
    outputs = {
        subprocess.run(
            [*COMMAND, "--seed", "5"],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            check=True,
            capture_output=True,
        ).stdout
        for hash_seed in ("1", "2")
    }
    assert len(outputs) == 1


def test_a_broken_promise_is_told_with_the_seed_and_the_latest_events(monkeypatch, capsys):
    monkeypatch.setattr("simulation.simulation.LIMIT_S", 1.0)
    with pytest.raises(PromiseBroken, match=r"(?s)hears.*not quiet.*--seed 5"):
        Simulation(5).run()
    assert main(["--start", "5"]) == 1
    assert "--seed 5" in capsys.readouterr().err


def test_many_seeds_end_in_one_line(capsys):
    assert main(["--start", "0", "--count", "2"]) == 0
    assert capsys.readouterr().out.startswith("2 simulations with ")
