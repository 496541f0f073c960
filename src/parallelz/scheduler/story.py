"""Answers questions about tasks and engines: what runs where, what waits, and why.

Predictions of when tasks start and end follow from how long earlier tasks with the same
function took. Nothing is predicted if a duration is unknown, or if a task has run for so long
that the earlier ones say nothing about it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from heapq import heapify, heapreplace
from itertools import islice, takewhile

from parallelz.ids import Digest, EngineId, SessionId, TaskId, number_of, session_of, task_id_of
from parallelz.options.values import size_text
from parallelz.protocol.answers import (
    NO_ENGINES,
    EngineQueue,
    QueueStatus,
    StoryLine,
)
from parallelz.protocol.first_errors import FIRST_ATTEMPT, RETRIED, headline
from parallelz.protocol.states import (
    DONE,
    FAILED,
    QUEUED,
    RUNNING,
    WAITING,
    call_name,
    step_text,
)
from parallelz.safe_strings import span_text
from parallelz.scheduler.alarms import Alarm
from parallelz.scheduler.batch import Batch
from parallelz.scheduler.dependencies import NAMED_COUNT_MAX
from parallelz.scheduler.health import name_in
from parallelz.scheduler.hosts import options_of, why_too_large
from parallelz.scheduler.needs import needs_of
from parallelz.scheduler.roster import Engine, Lane, Roster
from parallelz.scheduler.scheduler import Scheduler
from parallelz.scheduler.shortage import NO_TIME
from parallelz.scheduler.task import Stop, TaskState

START_MIN_S = 0.05  # a shorter wait is not worth predicting

OVERRUN_MAX = 2.0
"""A task that has run for this multiple of the expected time is not like the others."""

PLANNED_COUNT_MAX = 1000
"""With more tasks before it, a mean is as good as a plan, and faster."""


Tasks = Sequence[tuple[Digest, int]]
"""The functions of consecutive tasks, and how many of them call each."""


def queue_status(
    scheduler: Scheduler, engine_ids: list[EngineId], *, verbose: bool
) -> QueueStatus:
    """Return the waiting and running tasks of each of these engines, and those without one.

    Engines that are gone are left out. `EngineQueue.queue` holds the tasks that were sent to
    the engine, `EngineQueue.tasks` the balanced tasks that were placed there.
    """
    bound: dict[EngineId, list[TaskId]] = {}
    for lane in scheduler.roster.lanes.values():
        targets = lane.needs.engine_ids
        if targets is not None and len(targets) == 1:
            bound.setdefault(targets[0], []).extend(_ids_of(lane.queue.batches()))
    queues: dict[EngineId, EngineQueue] = {}
    for engine_id in engine_ids:
        engine = scheduler.roster.engines.get(engine_id)
        if engine is None:
            continue
        queue = _ids_of(batch for batch in engine.placed if batch.engine_ids is not None)
        queue += _ids_of(engine.direct.batches()) + bound.get(engine_id, [])
        free = _ids_of(batch for batch in engine.placed if batch.engine_ids is None)
        queues[engine_id] = EngineQueue(
            queue if verbose else len(queue), engine.ended_count, free if verbose else len(free)
        )
    unassigned = [
        batch
        for batch in scheduler.tasks.batches()
        if batch.engine_id is None and not _is_bound(batch)
    ]
    count = sum(batch.count for batch in unassigned)
    actors: dict[EngineId, list[TaskId]] = {
        engine.id: []
        for engine in scheduler.roster.engines.values()
        if not (engine.is_draining or engine.is_dismissed)
    }
    for actor_id, engine in scheduler.roster.actors.items():
        actors.get(engine.id, []).append(actor_id)
    return QueueStatus(queues, _ids_of(unassigned) if verbose else count, actors)


def _ids_of(batches: Iterable[Batch]) -> list[TaskId]:
    return [task_id for batch in batches for task_id in batch.task_ids()]


def _is_bound(batch: Batch) -> bool:
    return (
        batch.state is TaskState.READY
        and batch.engine_ids is not None
        and len(batch.engine_ids) == 1
    )


def story_lines(scheduler: Scheduler, task_id: TaskId, now_s: float) -> list[StoryLine]:
    """Return the recorded changes of a task's state, oldest first, as lines for users."""
    lines = [
        StoryLine(
            now_s - line.now_s, line.start.value, line.finish.value, line.cause, line.engine_id
        )
        for line in scheduler.board.story(task_id)
    ]
    if (
        lines
        and (engine_id := lines[-1].engine_id) is not None
        and is_running(scheduler, task_id)
    ):
        ago_s = min(now_s - scheduler.roster.engines[engine_id].since_s, lines[-1].ago_s)
        lines.append(StoryLine(ago_s, lines[-1].finish, RUNNING, "", engine_id))
    return lines


def why(scheduler: Scheduler, task_id: TaskId, now_s: float) -> str:
    """Return one sentence that says why a task is not running, or where it runs.

    Returns "" if the task has ended and has been forgotten.
    """
    batch = scheduler.tasks.find(task_id)
    if batch is None:
        return _why_over(scheduler, task_id, now_s)
    sentence = _why_live(scheduler, batch, task_id, now_s)
    return f"{sentence}. {headline(batch.first_error)}" if batch.first_error else sentence


def _why_live(scheduler: Scheduler, batch: Batch, task_id: TaskId, now_s: float) -> str:
    name, before_count = _name_of(scheduler, batch, task_id), number_of(task_id) - batch.number
    match batch.state:
        case TaskState.WAITING:
            return f"{name} waits: {_why_waiting(scheduler, batch, now_s)}"
        case TaskState.READY:
            has_engines = batch.is_direct or scheduler.roster.lane_of(batch).engines
            state = f"is {QUEUED}" if has_engines else "cannot run yet"
            return f"{name} {state}: {_why_ready(scheduler, batch, before_count, now_s)}"
        case TaskState.PLACED | TaskState.ENDED:
            return f"{name} {_why_placed(scheduler, batch, before_count, now_s)}"


def _name_of(scheduler: Scheduler, batch: Batch, task_id: TaskId) -> str:
    function = scheduler.roster.function_of(batch)
    return (
        f"{call_name(function, batch.label)} ({task_id})"
        if function
        else batch.name_of(task_id)
    )


def is_running(scheduler: Scheduler, task_id: TaskId) -> bool:
    """Return whether an engine is running a task now, as far as the controller knows.

    A task that is only queued on an engine, behind another one, does not count.
    """
    batch = scheduler.tasks.find(task_id)
    if batch is None or batch.engine_id is None:
        return False
    return scheduler.roster.engines[batch.engine_id].current is batch and batch.id == task_id


def live_state(scheduler: Scheduler, task_id: TaskId) -> str:
    """Return whether a task is running, queued or waiting; "" if it has ended or is unknown."""
    if (batch := scheduler.tasks.find(task_id)) is None:
        return ""
    if batch.state is TaskState.WAITING:
        return WAITING
    return RUNNING if is_running(scheduler, task_id) else QUEUED


def _why_over(scheduler: Scheduler, task_id: TaskId, now_s: float) -> str:
    lines = scheduler.board.story(task_id)
    if lines and lines[-1].finish is TaskState.ENDED:
        last = lines[-1]
        where = next(
            (f" on engine {x.engine_id}" for x in lines[::-1] if x.engine_id is not None), ""
        )
        how = step_text(StoryLine(0.0, "", last.finish.value, last.cause, None))
        if errors := [x.cause.partition(RETRIED)[2] for x in lines if RETRIED in x.cause]:
            how += f". {FIRST_ATTEMPT}{errors[0]}"
        return f"{task_id} finished {span_text(now_s - last.now_s)} ago{where}: {how}"
    end = scheduler.board.news_of(task_id)
    if end is None:
        return ""
    where = "" if end.engine_id < 0 else f" on engine {end.engine_id}"
    return f"{task_id} finished{where}: {DONE if end.ok else FAILED}"


def _why_waiting(scheduler: Scheduler, task: Batch, now_s: float) -> str:
    if held := scheduler.recovery.why(task):
        return held
    board = scheduler.board
    alarm = board.alarms.by_task.get(task.id)
    if alarm is not None and alarm[1] is Alarm.DELAY:
        return f"it is tried again in {span_text(alarm[0] - now_s)}"
    awaited = board.waits.awaited_by(task)
    parts: list[str] = []
    if awaited:
        named = [_standing(scheduler, other, now_s) for other in awaited[:NAMED_COUNT_MAX]]
        more = len(awaited) - len(named)
        parts.append("for " + "; ".join(named) + (f"; and {more} more" if more else ""))
    fetched = board.fetches.awaited_by(task)
    if fetched:
        parts.append(f"for its client to send the value of {', '.join(fetched)}")
    if alarm is not None:
        parts.append(f"at most {span_text(alarm[0] - now_s)} longer")
    return ", ".join(parts)


def _standing(scheduler: Scheduler, task_id: TaskId, now_s: float) -> str:
    """Return a task's name and state as a phrase, such as "load (...), which is queued"."""
    batch = scheduler.tasks.find(task_id)
    if batch is None:
        return f"the history to tell how {task_id} ended"
    name = _name_of(scheduler, batch, task_id)
    if batch.state is TaskState.PLACED:
        before_count = number_of(task_id) - batch.number
        return f"{name}, which {_why_placed(scheduler, batch, before_count, now_s)}"
    return f"{name}, which is {QUEUED if batch.state is TaskState.READY else WAITING}"


def _why_ready(scheduler: Scheduler, batch: Batch, before_count: int, now_s: float) -> str:
    """Return a clause that tells a user why a queued task has not reached an engine yet.

    The task is in `batch`, behind `before_count` others of that batch.
    """
    roster = scheduler.roster
    if not roster.engines:
        return NO_ENGINES
    if batch.unresolved:
        return "a result among its arguments is being looked up, or computed again"
    if batch.is_direct:
        assert batch.engine_ids is not None
        engine = roster.engines[batch.engine_ids[0]]
        before = _tasks_before(engine.direct.batches(), batch, before_count)
        start_s = start_in_s(roster, [engine], before, now_s)
        return f"{_busy(engine, now_s)}, and {_before(count_of(before))} there{_start(start_s)}"
    lane = roster.lane_of(batch)
    if not lane.engines:
        return f"no engine {needs_of(batch)}"
    before = _tasks_before(lane.queue.batches(), batch, before_count)
    if lane.needs.is_planned:
        return f"{_why_planned(scheduler, batch, lane, now_s)}; {_before(count_of(before))}"
    engines = [engine for engine in lane.takers() if not engine.is_held]
    start_s = start_in_s(roster, engines, before, now_s)
    busy = _lane_busy(scheduler, lane, now_s)
    return f"{busy}, and {_before(count_of(before))}{_start(start_s)}"


def why_queued(scheduler: Scheduler, place: Lane | Engine, now_s: float) -> str:
    """Return why the tasks in a lane, or the direct tasks of an engine, are not running.

    The cost depends on the number of engines, not on the number of tasks.
    """
    if isinstance(place, Engine):
        return _busy(place, now_s)
    if not scheduler.roster.engines:
        return NO_ENGINES
    if not place.engines:
        return f"no engine {place.needs}"
    if place.needs.is_planned and (head := place.queue.head()) is not None:
        return _why_planned(scheduler, head, place, now_s)
    return _lane_busy(scheduler, place, now_s)


def _why_planned(scheduler: Scheduler, task: Batch, lane: Lane, now_s: float) -> str:
    """Return why a task with special needs cannot start now, such as too little memory."""
    planner, needs, group = scheduler.board.planner, options_of(task), lane.needs.group
    if planner.hosts.is_full(group, task):
        count = planner.hosts.groups[group].total()
        tasks = f"{count} tasks {group} are" if count > 1 else f"1 task {group} is"
        return f"{tasks} running, and max_running allows no more"
    hosts = planner.hosts.of_lane(lane)
    if not (large := [host for host in hosts if host.is_large_enough(task)]):
        return why_too_large(task, hosts)
    if not (in_time := [host for host in large if host.has_time_for(task, now_s)]):
        return NO_TIME
    if throttled := planner.throttles.why_waiting(task, in_time):
        return throttled
    free_bytes = max(map(planner.hosts.free_bytes, in_time))
    wanted_bytes = min(planner.hosts.wanted_bytes(task, host) for host in in_time)
    if needs.memory_bytes and wanted_bytes > free_bytes:
        return (
            f"it needs {size_text(needs.memory_bytes)} of memory, and running tasks leave at"
            f" most {size_text(max(int(free_bytes), 0))} on a host"
        )
    why = _lane_busy(scheduler, lane, now_s)
    if needs.core_count > 1:
        why = f"it needs {needs.core_count} cores on one host, and {why}"
    if task.failures:
        why = f"it failed on engine {task.failures[-1].engine_id} and waits for another: {why}"
    return why


def why_some_wait(scheduler: Scheduler, now_s: float) -> str:
    """Return a phrase for the cluster's overview that says what some waiting task waits for.

    The cost does not depend on the number of tasks.
    """
    awaited = next(iter(scheduler.board.waits.by_task), None)
    if awaited is not None:
        task = scheduler.board.waits.by_task[awaited][0].task
        name = call_name(scheduler.roster.function_of(task), task.label) or "one"
        return f"{name} waits for {_standing(scheduler, awaited, now_s)}"
    if scheduler.board.fetches.by_task:
        return "one waits for a client to send values"
    return "one waits for another attempt"


def _lane_busy(scheduler: Scheduler, lane: Lane, now_s: float) -> str:
    engines = list(lane.engines.values())
    draining = sum(engine.is_draining for engine in engines)
    if draining == len(engines):
        ids = ", ".join(str(engine.id) for engine in engines)
        return f"all engines that may run it ({ids}) are being drained"
    if len(engines) == 1 and engines[0].id not in lane.spared:
        return _busy(engines[0], now_s)
    busy = [engine for engine in engines if engine.placed]
    which = "" if lane is scheduler.roster.open else " that may run it"
    away = [str(engine.id) for engine in engines if engine.is_away]
    if len(away) == len(engines):
        return f"all engines that may run it ({', '.join(away)}) are out of reach"
    unused = _why_unused(scheduler, lane)
    if not busy:
        return unused or "the engines have not yet confirmed that they dropped earlier tasks"
    oldest = min(busy, key=lambda engine: engine.since_s)
    return (
        f"{'all' if len(busy) == len(engines) else f'{len(busy)} of the'} {len(engines)}"
        f" engines{which} {'is' if len(busy) == 1 else 'are'} busy,"
        f" engine {oldest.id} for {span_text(now_s - oldest.since_s)}{unused and '; '}{unused}"
    )


def _why_unused(scheduler: Scheduler, lane: Lane) -> str:
    """Return why engines are idle although tasks for them are queued in `lane`, or ""."""
    planner, function = scheduler.board.planner, lane.needs.function
    parts = [
        f"{record.name} is set aside for {name_in(function)}"
        if record.is_aside
        else f"{record.name} pauses, because {name_in(function)} keeps failing there"
        for record in islice(planner.paused.get(function, {}).values(), NAMED_COUNT_MAX)
    ]
    if count := sum(engine.is_held and not engine.placed for engine in lane.engines.values()):
        engines = f"{count} engines are" if count > 1 else "1 engine is"
        tasks = [claim.task for claim in planner.claims.values()]
        tasks += [task for host in planner.hosts.of_lane(lane) for task in host.booked]
        what = "tasks with several cores"
        if any(task.runs_alone for task in tasks):
            what = "a task that has run out of memory, and runs again alone"
        parts.append(f"{engines} reserved for {what}")
    if count := len(lane.spared & lane.engines.keys()):
        engines = f"{count} engines are" if count > 1 else "1 engine is"
        parts.append(f"{engines} reserved for actors")
        if scheduler.roster.has_vacancy_for(lane.needs):
            parts.append("a lost engine is being replaced")
    return "; ".join(parts)


def _busy(engine: Engine, now_s: float) -> str:
    if engine.is_away:
        return f"engine {engine.id} is out of reach"
    if engine.current is not None:
        what, span = engine.current.name, span_text(now_s - engine.since_s)
        return f"engine {engine.id} has been running {what} for {span}"
    if engine.recall_count:
        return f"engine {engine.id} has not yet confirmed that it dropped earlier tasks"
    if engine.is_held:
        return f"engine {engine.id} is reserved for a task with several cores"
    return f"engine {engine.id} is being drained"


def _tasks_before(
    batches: Iterable[Batch], batch: Batch, before_count: int
) -> list[tuple[Digest, int]]:
    """Return the tasks that are ahead of one task in a queue, to predict when it starts.

    Each pair has the hash (digest) of a function, by which its usual duration is found, and a
    number of tasks.
    """
    others = takewhile(lambda other: other is not batch, batches)
    before = [(other.digest, other.count) for other in others]
    return [*before, (batch.digest, before_count)] if before_count else before


def _before(count: int) -> str:
    return (
        f"{count} other{'s are' if count != 1 else ' is'} before it" if count else "it is next"
    )


def _start(in_s: float | None) -> str:
    if in_s is None or in_s < START_MIN_S:
        return ""
    return f"; it should start in about {span_text(in_s)}"


def _why_placed(scheduler: Scheduler, batch: Batch, before_count: int, now_s: float) -> str:
    assert batch.engine_id is not None
    engine = scheduler.roster.engines[batch.engine_id]
    asked = "" if batch.stop is Stop.NO else f" and was asked to stop ({batch.stop.value})"
    before = _tasks_before(engine.placed, batch, before_count)
    if not before:
        ran_s = now_s - engine.since_s
        usual_s = scheduler.roster.duration_s(batch.digest)
        is_usual = usual_s is not None and ran_s <= OVERRUN_MAX * usual_s
        usual = f" of about {span_text(usual_s)}" if is_usual and usual_s else ""
        return f"has been running on engine {engine.id} for {span_text(ran_s)}{usual}{asked}"
    place = count_of(before)
    start = _start(left_s(scheduler.roster, engine, before, now_s))
    return (
        f"is {QUEUED} at engine {engine.id}, {place} {'places' if place > 1 else 'place'}"
        f" behind {engine.current.name if engine.current else '?'}, which has been running for"
        f" {span_text(now_s - engine.since_s)}{asked}{start}"
    )


def count_of(tasks: Tasks) -> int:
    return sum(count for _, count in tasks)


def duration_s(roster: Roster, tasks: Tasks) -> float | None:
    """Estimate the seconds that these tasks take one after another, to predict a wait.

    The estimate comes from earlier tasks of each function, so it is None if one of the
    functions has not run yet.
    """
    total_s = 0.0
    for digest, count in tasks:
        expected_s = roster.duration_s(digest)
        if expected_s is None:
            return None
        total_s += expected_s * count
    return total_s


def left_s(roster: Roster, engine: Engine, tasks: Tasks, now_s: float) -> float | None:
    """Estimate the seconds until an engine has finished `tasks`, the first in its queue.

    The time that the running task has used is subtracted. Return None if a duration is unknown,
    or if that task is far overdue.
    """
    total_s = duration_s(roster, tasks)
    if total_s is None or not tasks:
        return total_s
    first_s, ran_s = roster.duration_s(tasks[0][0]) or 0.0, now_s - engine.since_s
    return None if ran_s > OVERRUN_MAX * first_s else total_s - min(ran_s, first_s)


def start_in_s(
    roster: Roster, engines: Iterable[Engine], before: Tasks, now_s: float
) -> float | None:
    """Return in how many seconds a task should start on one of these engines, or None.

    `before` has the tasks that are queued ahead of it. None means that a duration is unknown.
    """
    free_s: list[float] = []
    for engine in engines:
        placed = [(batch.digest, batch.count) for batch in engine.placed]
        busy_s = left_s(roster, engine, placed, now_s)
        if busy_s is None:
            return None
        free_s.append(busy_s)
    total_s = duration_s(roster, before)
    if total_s is None or not free_s:
        return None
    if count_of(before) > PLANNED_COUNT_MAX:
        return (sum(free_s) + total_s) / len(free_s)
    heapify(free_s)
    for digest, count in before:
        for _ in range(count):
            heapreplace(free_s, free_s[0] + (roster.duration_s(digest) or 0.0))
    return free_s[0]


def expected_durations(scheduler: Scheduler, task_ids: list[TaskId]) -> list[float | None]:
    """Return how many seconds each task should run, from earlier tasks of its function.

    An entry is None if the function has not run yet, or if the task has ended or is unknown.
    """
    batches = map(scheduler.tasks.find, task_ids)
    durations_s = scheduler.roster.duration_s
    return [None if batch is None else durations_s(batch.digest) for batch in batches]


def dump(scheduler: Scheduler, now_s: float) -> dict[str, object]:
    """Return the state of the scheduler, for a bug report. Contains no user data."""
    roster, board = scheduler.roster, scheduler.board
    states: Counter[str] = Counter()
    clients: Counter[SessionId] = Counter()
    for batch in scheduler.tasks.batches():
        states[batch.state.value] += batch.count
        clients[batch.session_id] += batch.count
    return {
        "scheme": roster.scheme.__name__,
        "hwm": roster.hwm,
        "tasks": dict(states),
        "tasks_by_client": dict(clients),
        "awaited": len(board.waits.by_task),
        "engines": {
            engine.id: _engine_state(engine, now_s) for engine in roster.engines.values()
        },
        "lanes": [
            {"needs": str(lane.needs), "tasks": lane.queue.count, "engines": len(lane.engines)}
            for lane in roster.lanes.values()
        ],
        "story": [
            {
                "ago_s": round(now_s - line.now_s, 6),
                "task": task_id_of(line.session_id, line.number),
                "tasks": line.end - line.number,
                "move": f"{line.start.value} -> {line.finish.value}",
                "cause": line.cause,
                "engine": line.engine_id,
            }
            for line in [*board.moves][-1000:]
        ],
    }


def _engine_state(engine: Engine, now_s: float) -> dict[str, object]:
    peer = engine.info.peer
    return {
        "host": peer.host,
        "pid": peer.pid,
        "session": engine.info.session_id,
        "labels": engine.info.labels,
        "resources": engine.info.resources,
        "runs": None if engine.current is None else engine.current.id,
        "for_s": round(now_s - engine.since_s, 6) if engine.placed else None,
        "placed": len(engine.placed),
        "direct": engine.direct.count,
        "ended": engine.ended_count,
        "rank": engine.rank,
        "recalls": engine.recall_count,
        "draining": engine.is_draining,
        "away": engine.is_away,
        "late": engine.is_late,
        "held": engine.is_held,
        "actors": engine.actor_count,
    }


def why_stuck(scheduler: Scheduler, session_id: SessionId, now_s: float) -> str:
    """Return why no task of a client can run on the current engines, using one as an example.

    Returns "" if one of them runs or may run later, also if that is not certain.
    """
    board = scheduler.board
    if scheduler.recovery.is_holding or board.fetches.by_task:
        return ""
    for task_id in board.waits.by_task:
        if session_of(task_id) != session_id or task_id not in scheduler.tasks:
            return ""  # another client runs it, or the history is asked how it ended
    example: Batch | None = None
    for batch in scheduler.tasks.by_arrival(session_id):
        if batch.state is TaskState.WAITING:
            alarm = board.alarms.by_task.get(batch.id)
            if alarm is not None and alarm[1] is Alarm.DELAY:
                return ""
        elif batch.state is TaskState.READY and not batch.is_direct:
            if scheduler.roster.lane_of(batch).engines:
                return ""
            example = example or batch
        else:
            return ""
    return "" if example is None else why(scheduler, example.id, now_s)
