"""What must hold inside the scheduler after every event, and in a controller that is idle."""

from __future__ import annotations

from parallelz.controller.controller import Controller
from parallelz.controller.tasks import Tasks
from parallelz.scheduler.batch import is_particular
from parallelz.scheduler.credit import PLACED_COUNT_MAX
from parallelz.scheduler.hosts import options_of
from parallelz.scheduler.live_tasks import LiveTasks
from parallelz.scheduler.locations import Locations
from parallelz.scheduler.needs import needs_of
from parallelz.scheduler.planner import Planner, _reserves
from parallelz.scheduler.roster import Roster
from parallelz.scheduler.scheduler import Scheduler
from parallelz.scheduler.task import ENDED, PLACED, READY, WAITING


def validate(scheduler: Scheduler) -> None:
    """Check every invariant of the scheduler; takes time linear in the number of tasks."""
    board = scheduler.board
    queued: dict[int, int] = {}  # by identity
    for queue in (
        *(lane.queue for lane in board.roster.lanes.values()),
        *(engine.direct for engine in board.roster.engines.values()),
    ):
        batches = queue.batches()
        assert queue.count == sum(batch.count for batch in batches)
        for batch in batches:
            queued[id(batch)] = queued.get(id(batch), 0) + 1
    for engine in board.roster.engines.values():
        assert engine.placed.count == sum(batch.count for batch in engine.placed)
        for batch in engine.placed:
            assert batch.engine_id == engine.id, batch
    for batch in board.tasks.batches():
        is_placed = batch.state is PLACED
        assert (batch.engine_id is not None) == is_placed, batch
        may_wait = batch.state is READY and batch.id in board.direct_inputs
        assert may_wait or (batch.state is WAITING) == bool(batch.unresolved), batch
        assert queued.get(id(batch), 0) == (batch.state is READY), batch
        assert batch.state is not ENDED, batch
        assert batch.count == 1 or not is_particular(batch.options), batch
        if batch.engine_id is not None:
            assert batch.chain is board.roster.engines[batch.engine_id].placed, batch
    validate_tasks(board.tasks)
    _validate_roster(board.roster)
    validate_locations(board.locations)
    _validate_planner(board.planner)
    for lane in board.roster.lanes.values():
        head, barred = lane.queue.head(), lane.barred | lane.spared
        idle = [e for e in lane.engines.values() if e.rank == 0 and e.id not in barred]
        assert head is None or not idle or lane.needs.is_planned, f"idle engine for {head}"


def validate_tasks(tasks: LiveTasks) -> None:
    """Check that each task is in one batch, and can be found."""
    assert tasks._count == sum(batch.count for batch in tasks.batches())
    for session_id, client in tasks._clients.items():
        end = 0
        for batch in tasks.of(session_id):
            number = batch.number
            assert client.batches[number] is batch, batch
            assert batch.session_id == session_id, batch
            assert number >= end, batch
            assert batch.count > 0, batch
            end = batch.end
            assert client.at(end - 1) is batch, batch
            assert client.at(end) is client.batches.get(end), batch


def _validate_roster(roster: Roster) -> None:
    """Check all invariants. Takes time proportional to engines times tasks."""
    assert roster.load_count == sum(each.placed.count for each in roster.engines.values())
    assert roster.idle_count == sum(engine.rank == 0 for engine in roster.engines.values())
    for engine in roster.engines.values():
        count = len(engine.placed)
        is_prefetching = count > 1 and roster.hwm is None
        assert (engine.id in roster.prefetching) == is_prefetching, engine.id
        assert engine.rank == roster._rank_of(engine), engine.id
        assert engine.actor_count == [*roster.actors.values()].count(engine), engine.id
        count_max = PLACED_COUNT_MAX + engine.adopted_count
        assert roster.hwm is not None or count <= count_max, engine.id
    for needs, lane in roster.lanes.items():
        meeting = {e.id for e in roster.engines.values() if e.meets(needs)}
        assert set(lane.engines) == meeting, needs
        for batch in lane.queue.batches():
            own_needs = needs_of(batch)._replace(site=needs.site)
            assert meeting == {e.id for e in roster.engines.values() if e.meets(own_needs)}
        for engine in lane.engines.values():
            assert lane in engine.lanes, engine.id


def _validate_planner(planner: Planner) -> None:
    """Check that exactly the placed tasks have reservations, and that none is in vain."""
    for host in planner.hosts.by_key.values():
        placed = {t: e for e in host.engines.values() for t in e.placed if _reserves(t)}
        assert host.booked == placed, host.peer
        assert host.reserved_bytes == sum(options_of(t).memory_bytes for t in placed)
        held = [engine for engine in host.engines.values() if engine.is_held]
        if host not in planner.claims and host not in planner.hosts.changed:
            count = len({*placed.values()}) + host.owed_count(placed)
            assert len(held) >= min(count, len(host.engines)), host.peer
            assert sum(not e.placed for e in held) <= host.owed_count(placed), host.peer
    limited = (t for h in planner.hosts.by_key.values() for t in h.booked)
    count = sum(bool(options_of(task).running_count_max) for task in limited)
    assert count == sum(limits.total() for limits in planner.hosts.groups.values())


def payload_count(tasks: Tasks) -> int:
    """Return how many submissions and results a controller keeps."""
    return len(tasks._work) + len(tasks.data.inputs.wanted) + len(tasks.data.locations.values)


def remains(controller: Controller) -> dict[str, int]:
    """Return the sizes of all temporary state; all are 0 when the cluster is idle."""
    links = [link for session in controller._sessions.by_id.values() for link in session.links]
    recording, requests = controller._recording, controller._requests
    rejoining = controller._rejoining
    return {
        "live tasks": len(controller._scheduler.tasks),
        "payloads": payload_count(controller._tasks),
        "messages to send": sum(len(link.sender.waiting) for link in links),
        "envelopes kept": sum(link.sender.kept_count for link in links),
        "envelopes not acknowledged": recording.pending_acks.count,
        "records": recording._sender.kept_count
        + len(recording._sender.waiting)
        + len(recording._records),
        "requests": len(requests._orders)
        + len(requests._postponed)
        + len(recording._askers | recording._own),
        "suspects": len(controller._membership._suspects),
        "returns": len(rejoining._resumes) + len(rejoining._losses),
        "strays": sum(map(len, rejoining._strays.values())) + len(rejoining._kept_back),
        "missing tasks": sum(map(len, rejoining._missing.values())),
        "files of arguments": len(recording.spilled._files),
    }


def validate_locations(locations: Locations) -> None:
    """Check where values are; takes time proportional to sites times values."""
    values = locations.values.values()
    transfers = [(value, each) for value in values for each in value.arriving.values()]
    assert locations._moving.keys() == {value.key for value, _ in transfers}
    for value in values:
        assert value.holders, value.key
        assert not (value.loss and (value.copies or value.arriving)), value.key
        assert value.loss or value.copies or locations.is_recovering, value.key
        assert value.copies.keys() | value.arriving.keys() <= locations.sites.keys(), value.key
    for value, transfer in transfers:
        if transfer.source is not None and transfer.source.id not in value.copies:
            assert value.arriving[transfer.source.id].number < transfer.number, value.key
    for site in locations.sites.values():
        assert site.held_bytes == sum(v.nbytes for v in values if site.id in v.copies)
        assert site.reader_count == sum(each.source is site for _, each in transfers)
