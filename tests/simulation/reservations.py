"""The promises about cores, memory, `max_running`, retries, throttles and actors.

They are computed from the placed tasks alone, without the planner's own accounts. That every
task which fits runs follows from `promises`: each task must end, and needs a reason to fail.
"""

from __future__ import annotations

from collections.abc import Iterator
from fractions import Fraction

from parallelz.protocol.messages import TaskOptions
from parallelz.scheduler.batch import Batch
from parallelz.scheduler.events import Action, PlaceBatch
from parallelz.scheduler.needs import needs_of
from parallelz.scheduler.planner import RETRY_PATIENCE_S
from parallelz.scheduler.roster import Engine
from parallelz.scheduler.scheduler import Scheduler
from simulation.work import HOST_BYTES, HOST_CORES


def breaches(scheduler: Scheduler, actions: list[Action]) -> Iterator[str]:
    """Yield what is wrong with the balanced tasks that were just placed."""
    for action in actions:
        if isinstance(action, PlaceBatch):
            task = scheduler.tasks.at(action.session_id, action.number)
            if task is not None and not task.is_direct:
                engine = scheduler.roster.engines[action.engine_id]
                yield from _overbooking(scheduler, task, engine)
                yield from _crowding(scheduler, task, engine)
                yield from _same_place(scheduler, task, engine)
                yield from _beside_actors(scheduler, task, engine)


def _overbooking(scheduler: Scheduler, task: Batch, engine: Engine) -> Iterator[str]:
    everywhere = list(scheduler.roster.engines.values())
    host = engine.info.peer.host
    here = [_needs_on(each) for each in everywhere if each.info.peer.host == host]
    core_count = max(HOST_CORES, len(here))
    share = Fraction(core_count, len(here))
    used = sum(max(share, *(each.core_count for each in needs)) for needs in here if needs)
    if used > core_count:
        yield f"with {task.id}, tasks use {used} of the {core_count} cores of {host}"
    own = task.options or TaskOptions()
    size = sum(each.memory_bytes for needs in here for each in needs)
    if own.memory_bytes and size > HOST_BYTES:
        yield f"with {task.id}, tasks reserve {size} of the {HOST_BYTES} bytes of {host}"
    limits = [
        each.running_count_max
        for other in everywhere
        for each in _needs_on(other)
        if each.running_count_max and each.label == own.label
    ]
    if own.running_count_max and len(limits) > min(limits):
        yield f"with {task.id}, tasks with max_running of {limits} run at once"


def _crowding(scheduler: Scheduler, task: Batch, engine: Engine) -> Iterator[str]:
    """After a kill for memory, the victim runs alone, and fewer of its function run at once."""
    planner, key_of = scheduler.board.planner, scheduler.roster.key_of
    host = planner.hosts.of[engine.id]
    here = [t for each in host.engines.values() for t in each.placed if not t.is_direct]
    rivals = [each for each in here if each is not task]
    if task.runs_alone and scheduler.board.now_s >= planner.throttles.others_until_s:
        rivals = [each for each in rivals if each.runs_alone or key_of(each) == key_of(task)]
    if rivals and any(each.runs_alone for each in here):
        yield f"with {task.id}, the retry of a task that ran out of memory is not alone: {here}"
    if task.needs_whole_gpu and any(each.is_draining for each in host.engines.values()):
        yield f"{task.id} needs the whole GPU, and starts before the drained engines have left"
    limit = planner.throttles.limit(key_of(task), host)
    count = len({each.engine_id for each in here if key_of(each) == key_of(task)})
    if limit is not None and count > limit:
        yield f"with {task.id}, {count} tasks run where only {limit} fit"


def _needs_on(engine: Engine) -> list[TaskOptions]:
    balanced = (batch for batch in engine.placed if not batch.is_direct)
    return [batch.options or TaskOptions() for batch in balanced]


def _same_place(scheduler: Scheduler, task: Batch, engine: Engine) -> Iterator[str]:
    """A retry goes elsewhere, unless the other engines are set aside, leaving or busy.

    It waits a while for busy ones, and never returns to an engine that is set aside for them.
    """
    if not task.failures or task.failures[-1].engine_id != engine.id:
        return
    planner, function = scheduler.board.planner, scheduler.roster.key_of(task)
    paused = [place for places in planner.paused.values() for place in places]
    records = planner.health.by_function.get(function)
    record = None if records is None else records.by_place.get(engine.id)
    has_waited = scheduler.board.now_s >= task.ready_s + RETRY_PATIENCE_S
    if has_waited and not (record is not None and record.is_aside):
        return
    for other in scheduler.roster.lane_of(task).takers():
        if other is not engine and not {other.id, other.info.peer.host_id} & {*paused}:
            yield f"{task.id} was retried on engine {engine.id}, although {other.id} is there"


def _beside_actors(scheduler: Scheduler, task: Batch, engine: Engine) -> Iterator[str]:
    """An engine with actors gets a task only if no other could run it, now or when replaced."""
    roster, needs = scheduler.roster, needs_of(task)._replace(site="")
    reserved = set(roster.actors.values())
    if engine not in reserved:
        return
    for other in roster.engines.values():
        fits = other.meets(needs) and scheduler.board.planner.hosts.of[
            other.id
        ].is_large_enough(task)
        if fits and other not in reserved and not other.is_draining:
            yield f"{task.id} runs beside an actor on {engine.id}, although {other.id} is there"
    if needs.engine_ids is None and any(map(needs.is_offered_by, roster.vacancies)):
        yield f"{task.id} runs beside an actor on {engine.id}, although a replacement may come"


def left_reserved(scheduler: Scheduler) -> Iterator[str]:
    """Yield what is still reserved after all tasks have ended."""
    hosts = scheduler.board.planner.hosts
    for engine in scheduler.roster.engines.values():
        host = hosts.of[engine.id]
        if engine.is_held or hosts.has_reserved_memory or host.reserved_bytes:
            yield f"engine {engine.id} or its memory is still reserved"
    for function in scheduler.roster.throttled:
        yield f"{function} is still throttled"
    for group in hosts.groups:
        yield f"tasks {group} still count as running"
