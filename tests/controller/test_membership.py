"""Lines come and go, and the controller knows in the end who is there."""

import pytest
from simulation.faults import Faults
from simulation.invariants import remains
from simulation.simulation import Simulation
from simulation.work import SimWork
from simulation.workload import Workload

from parallelz.controller.membership import SUPERVISOR_GRACE_S
from parallelz.protocol.messages import Leaving

SEED_OF_SEVERAL_HOSTS = 1


@pytest.fixture
def cluster(request):
    simulation = Simulation(getattr(request, "param", 2), Faults(), Workload(tasks_count=0))
    simulation.advance(1.0)
    yield simulation
    simulation.close()


def engine_ids(cluster):
    return sorted(cluster.clients[0].engine_ids)


def test_an_engine_whose_greeting_is_read_after_its_line_broke_is_not_taken_for_alive(cluster):
    """The greeting of a new connection, its break and the end of its process come together."""
    for supervisor in cluster.supervisors:
        supervisor.die("it is not to tell")
    cluster.start_engine("host-0")
    cluster.advance(0.5)
    engine = cluster.engines[-1]
    before = engine_ids(cluster)
    (line,) = [x for x in cluster.network.lines_of(engine.name) if x.link is engine.control]
    line.break_there()
    line.break_here()
    cluster.network.connect(engine.control)
    engine.control.receive()  # it greets
    (line,) = [x for x in cluster.network.lines_of(engine.name) if x.link is engine.control]
    for parcel in list(line.up.parcels):
        line.up.parcels.remove(parcel)
        cluster.network.router.deliver(line, parcel.frames)
    lines = cluster.network.lines_of(engine.name)
    engine.die("it was killed")
    for line in lines:
        line.break_here()
    cluster.advance(SUPERVISOR_GRACE_S + 1.0)
    assert engine_ids(cluster) == [e for e in before if e != engine.engine_id]
    assert not any(remains(cluster.controller).values())


def test_what_a_dead_client_had_sent_is_read_to_the_end(cluster):
    """Though its line is broken, and reading takes more than one turn of the controller."""
    cluster.network.reading_s = 0.02
    client = cluster.clients[0]
    for number in range(12):
        client.submit_map([SimWork(number, 0.0)] * 3, None)
        client.send()
    lines = cluster.network.lines_of(client.name)
    for line in lines:
        for parcel in line.up.parcels:
            cluster.network.router.deliver(line, parcel.frames)
        line.up.parcels.clear()
    client.die("it was killed")
    for line in lines:
        line.break_here()
    cluster.advance(3.0)
    watch = cluster.controllers.watch
    assert [watch.end_of(task_id).status for task_id in client.plans] == ["ok"] * 36
    assert not any(remains(cluster.controller).values())


def test_an_engine_that_is_given_up_and_lives_comes_back_as_the_one_it_was(
    cluster, monkeypatch
):
    monkeypatch.setattr("parallelz.controller.membership.STOPPED_FACTOR", 0.1)
    engine = next(e for e in cluster.engines if e.peer.host == "host-0")
    engine.freeze()
    (line,) = [x for x in cluster.network.lines_of(engine.name) if x.link is engine.bulk]
    line.break_here()
    cluster.advance(0.5)
    assert engine.engine_id in engine_ids(cluster)
    cluster.advance(1.5)
    assert engine.engine_id not in engine_ids(cluster)
    engine.thaw()
    cluster.advance(3.0)
    assert engine.is_alive
    assert engine.engine_id in engine_ids(cluster)


def test_an_acknowledgement_that_a_break_lost_is_told_again(cluster):
    client = cluster.clients[0]
    client.submit_direct(SimWork(1, 0.0), engine_ids(cluster)[:1])
    cluster.advance(0.0005)
    for line in cluster.network.lines_of(client.name):
        line.break_there()
    cluster.advance(5.0)
    assert client.is_satisfied


def test_each_controller_numbers_envelopes_from_somewhere_else(cluster):
    """What was meant for the one before, and comes late, is not taken for what it expects."""
    supervisor = cluster.supervisors[0]
    first = supervisor.control.welcome
    cluster.network.router.uses_left = 0  # it is killed now
    cluster.advance(8.0)
    second = supervisor.control.welcome
    assert cluster.controllers.crashes_s
    assert first.controller_id != second.controller_id
    assert abs(first.received - second.received) > 1000


def test_the_cause_of_a_death_is_waited_for_if_its_supervisor_is_slow(cluster):
    engine = cluster.engines[0]
    supervisor = next(s for s in cluster.supervisors if s.peer.host == engine.peer.host)
    supervisor.freeze()
    engine.die("it was killed")
    cluster.advance(0.5)
    assert engine.engine_id in engine_ids(cluster)
    supervisor.thaw()
    cluster.advance(0.5)
    assert engine.engine_id not in engine_ids(cluster)
    roster = cluster.controllers.scheduler.roster
    assert "it was killed" in roster.why_gone(engine.engine_id)


def test_a_connected_supervisor_that_is_slow_to_report_is_waited_for(cluster, monkeypatch):
    engine = cluster.engines[0]
    supervisor = next(s for s in cluster.supervisors if s.peer.host == engine.peer.host)
    with monkeypatch.context() as patch:
        late = []
        patch.setattr(supervisor, "lost", lambda *arguments: late.append(arguments))
        engine.die("it was killed")
        cluster.advance(2 * SUPERVISOR_GRACE_S)
    supervisor.lost(*late[0])
    cluster.advance(0.5)
    assert "it was killed" in cluster.controllers.scheduler.roster.why_gone(engine.engine_id)


@pytest.mark.parametrize("lingers_s", [0.0, 0.5])
def test_no_cause_is_waited_for_that_a_dead_supervisor_would_have_told(
    cluster, monkeypatch, lingers_s
):
    engine = cluster.engines[0]
    supervisor = next(s for s in cluster.supervisors if s.peer.host == engine.peer.host)
    killed_s = cluster.timeline.now_s
    with monkeypatch.context() as patch:
        patch.setattr(supervisor, "lost", lambda *arguments: None)
        engine.die("it was killed")
        cluster.advance(lingers_s)
    supervisor.die("it was killed, too")
    with monkeypatch.context() as patch:  # the sockets of a process close before it has ended
        patch.setattr(supervisor, "is_alive", True)
        cluster.advance(lingers_s)
    while engine.engine_id in engine_ids(cluster):
        cluster.advance(0.01)
    assert cluster.timeline.now_s - killed_s < SUPERVISOR_GRACE_S


@pytest.mark.parametrize("cluster", [SEED_OF_SEVERAL_HOSTS], indirect=True)
def test_an_engine_that_leaves_is_not_waited_for_if_its_supervisor_is_out_of_reach(cluster):
    """On another host nothing tells whether it was killed or cannot be reached."""
    supervisor = next(s for s in cluster.supervisors if s.peer.host != "host-0")
    engine = next(e for e in cluster.engines if e.peer.host == supervisor.peer.host)
    task_ids = cluster.clients[0].submit_direct(SimWork(1, 100.0), [engine.engine_id])
    cluster.advance(0.5)
    supervisor.die("it was killed")
    engine.control.put(Leaving("its supervisor is gone"))
    cluster.advance(1.0)
    assert not engine.is_alive
    assert [ended.status for ended, _ in cluster.clients[0].ends[task_ids[0]]] == [
        "engine-lost"
    ]


def test_engines_beyond_the_limit_of_open_files_are_refused(cluster, monkeypatch, caplog):
    before = engine_ids(cluster)
    monkeypatch.setattr("parallelz.controller.membership.open_files_max", lambda: 101)
    cluster.start_engine("host-0")
    cluster.advance(0.5)
    assert engine_ids(cluster) == before
    assert "may open only 101 files" in caplog.text
