"""Orders of kills that seeds rarely find: no task runs twice or fails without need."""

import logging

import pytest

from parallelz.store.record import EngineRecord
from simulation.faults import Faults
from simulation.simulation import HERE, Simulation
from simulation.work import SimWork
from simulation.workload import LARGE_FRAME, Workload

SEED = 2  # one host, with a supervisor and a history
ALONE = "a host without a supervisor"
LONG = SimWork(1, 30.0)
SHORT = SimWork(2, 0.01)


@pytest.fixture
def cluster():
    """A simulated cluster whose history works, and whose first engines are gone."""
    logging.disable(logging.CRITICAL)
    faults = Faults(crash_again=0.0, store_loss=0.0, period_s=45.0)
    cluster = Simulation(SEED, faults, Workload(tasks_count=0))
    assert cluster.keeps_history
    assert cluster.supervisors[0].peer.host == HERE
    cluster.advance(1.0)
    for engine in cluster.engines:
        engine.die("it was killed")
    cluster.advance(1.0)
    yield cluster
    logging.disable(logging.NOTSET)


def start_engine(cluster, host):
    cluster.start_engine(host)
    cluster.advance(0.5)
    return cluster.engines[-1]


def submit(cluster, work, frame=b""):
    task_id = cluster.clients[0].submit(work, None, frame)
    cluster.advance(0.5)
    return task_id


def restart(cluster, *others):
    """Kill the controller and other processes, and return when the next one has started."""
    cluster.network.router.uses_left = 0
    for process in others:
        process.die("it was killed")
    count = len(cluster.controllers.crashes_s)
    while len(cluster.controllers.crashes_s) == count:
        cluster.controllers.turn()


def outcome(cluster, task_id):
    """Return how a task ended, and how often it started."""
    cluster.run()
    ended, _ = cluster.clients[0].ends[task_id][0]
    return ended.status, len(cluster.witness.starts.get(task_id, ()))


def test_a_task_waits_until_the_history_knows_its_engine(cluster):
    task_id = submit(cluster, LONG)
    cluster.recorders[-1].freeze()
    restart(cluster, start_engine(cluster, ALONE))
    assert outcome(cluster, task_id) == ("ok", 1)


def test_the_doubt_about_an_engine_outlives_a_controller_that_was_recovering(cluster):
    engine = start_engine(cluster, HERE)
    task_id = submit(cluster, LONG)
    slow = start_engine(cluster, ALONE)
    slow.freeze()  # so that the recovery lasts
    restart(cluster, cluster.supervisors[0], engine)
    cluster.advance(8.0)
    restart(cluster)
    slow.thaw()
    assert outcome(cluster, task_id) == ("engine-lost", 1)


def test_an_engine_is_asked_about_until_its_large_result_is_delivered(cluster):
    engine = start_engine(cluster, HERE)
    task_id = submit(cluster, SimWork(1, 1.0), LARGE_FRAME)
    cluster.network.cut(cluster.clients[0].name, up=False, down=True)
    cluster.advance(1.0)
    cluster.supervisors[0].die("it was killed")
    engine.die("it was killed")
    cluster.advance(6.0)
    restart(cluster)
    assert outcome(cluster, task_id) == ("engine-lost", 1)


@pytest.mark.parametrize("host", [HERE, ALONE])
def test_a_task_that_refused_one_engine_and_started_on_a_dead_one_fails(cluster, host):
    refusing = start_engine(cluster, HERE)
    if refusing.engine_id % 2 == 0:
        refusing.die("it was killed")
        refusing = start_engine(cluster, HERE)
    second = start_engine(cluster, host)
    cluster.clients[0].submit_direct(SimWork(1, 2.0), [second.engine_id])
    cluster.advance(0.5)
    task_id = cluster.clients[0].submit(SimWork(1, 3.0, "unmet"))
    # So that it keeps its refusal.
    cluster.timeline.after(2.5, lambda: cluster.network.cut(refusing.name, up=False, down=True))
    while len(cluster.witness.starts.get(task_id, ())) < 2:
        cluster.controllers.turn()
    cluster.supervisors[0].freeze()  # so that the refusal arrives before the report
    restart(cluster, second)
    cluster.network.heal(refusing.name)
    cluster.timeline.after(1.0, cluster.supervisors[0].thaw)
    for _ in range(2):  # one of which would not refuse it
        cluster.start_engine(HERE)
    assert outcome(cluster, task_id) == ("engine-lost", 2)


def test_a_supervisor_keeps_its_report_until_the_death_is_stored(cluster):
    engine, client = start_engine(cluster, HERE), cluster.clients[0]
    submit(cluster, SimWork(1, 1.0))
    cluster.network.cut(engine.name, up=False, down=True)  # so it keeps its result
    cluster.advance(1.0)
    engine.freeze()
    task_id = submit(cluster, SHORT)
    client.freeze()
    restart(cluster, engine)
    cluster.advance(1.0)
    cluster.recorders[-1].freeze()
    client.thaw()
    cluster.advance(1.0)
    restart(cluster)
    assert outcome(cluster, task_id) == ("ok", 1)


def test_a_late_report_saves_the_tasks_that_are_still_held(cluster):
    engine = start_engine(cluster, HERE)
    submit(cluster, LONG)
    slow = start_engine(cluster, ALONE)
    submit(cluster, LONG)
    task_id = submit(cluster, SHORT)
    slow.freeze()  # so that the recovery lasts
    cluster.supervisors[0].freeze()
    restart(cluster, engine)
    cluster.advance(8.0)
    cluster.supervisors[0].thaw()
    cluster.advance(1.0)
    slow.thaw()
    assert outcome(cluster, task_id) == ("ok", 1)


def restart_with_a_late_result(cluster, engine, *others):
    """Let a result that is delivered and stored arrive again after its client has returned."""
    submit(cluster, SimWork(1, 1.0))
    cluster.network.cut(engine.name, up=False, down=True)  # so it keeps its result
    cluster.advance(1.0)
    late = cluster.supervisors[0], engine
    for process in late:
        process.freeze()
    restart(cluster, *others)
    cluster.advance(2.0)
    cluster.network.heal(engine.name)
    for process in late:
        process.thaw()
    cluster.advance(3.0)


@pytest.mark.parametrize("has_returned", [False, True])
def test_a_dead_engine_fails_no_later_task(cluster, has_returned):
    engine = start_engine(cluster, HERE)
    restart_with_a_late_result(cluster, engine, *([] if has_returned else [engine]))
    engine.die("it was killed")
    cluster.advance(1.0)
    mistakes = [*cluster.misrecorded_engines()]
    cluster.supervisors[0].die("it was killed")
    task_id = submit(cluster, SHORT)
    restart(cluster)
    assert (outcome(cluster, task_id), mistakes) == (("ok", 1), [])


def test_a_loss_that_version_0_4_did_not_record_fails_no_new_task(cluster):
    engine = start_engine(cluster, ALONE)
    (info,), _ = cluster._store.engines()
    engine.die("it was killed")
    cluster.advance(20.0)
    cluster._store.apply([EngineRecord(info, "", 0.0)])
    assert [*cluster.misrecorded_engines()]
    restart(cluster)
    cluster.advance(2.0)
    task_id = submit(cluster, SHORT)
    assert cluster.controllers.scheduler.recovery.is_holding
    assert outcome(cluster, task_id) == ("ok", 1)


def test_a_late_result_is_acknowledged_if_its_client_has_returned(cluster):
    engine = start_engine(cluster, HERE)
    restart_with_a_late_result(cluster, engine)
    cluster.close()
    assert engine.is_idle
