"""How busy the cluster is, for people who watch it.

Watchers ask repeatedly while the cluster works, so the cost depends on the number of engines,
lanes and clients, never on the number of tasks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from heapq import nlargest
from types import MappingProxyType
from typing import Literal

from parallelz.core.batch import Batch
from parallelz.core.fairness import FairQueue
from parallelz.core.roster import ANY, Engine, Lane, Roster
from parallelz.core.scheduler import Scheduler
from parallelz.core.story import why_queued, why_some_wait
from parallelz.ids import EngineId, SessionId
from parallelz.protocol.answers import EngineLoad, FailedTask, Overview, Progress, Queue, Totals
from parallelz.protocol.messages import Usage
from parallelz.protocol.states import call_name

QUEUES_SHOWN_MAX = 50
BATCHES_NAMED_MAX = 100  # how far into a queue the overview looks for names
CALLS_NAMED_MAX = 3
ONE_ENGINE = "was named alone"


def overview(
    scheduler: Scheduler,
    now_s: float,
    *,
    function_of: Callable[[Batch], str],
    client_of: Callable[[SessionId], str],
    controller_pid: int,
    trouble: str,
    received_bytes: int = 0,
    unrecorded_bytes: int = 0,
    usage: Mapping[EngineId, Usage] = MappingProxyType({}),
    progress: tuple[list[Progress], list[Progress]] = ([], []),
) -> Overview:
    """Return what is running and what is waiting.

    Parameters
    ----------
    function_of, client_of
        Return the displayed name of a batch's function, and of a client.
    controller_pid, trouble, received_bytes, unrecorded_bytes
        See `Overview` and `Totals`.
    usage
        What engines use, if it is known.
    progress
        The progress of functions and of maps.
    """
    roster, board = scheduler.roster, scheduler.board
    engines = list(roster.engines.values())
    ready_count, queues = _queues(scheduler, now_s, function_of, client_of)
    placed_count = sum(len(engine.placed) for engine in engines)
    waiting_count = len(scheduler.tasks) - ready_count - placed_count
    return Overview(
        controller_pid,
        [_load(engine, now_s, function_of) for engine in engines],
        queues,
        ready_count,
        waiting_count,
        {str(status): count for status, count in board.ended_counts.items()},
        [
            FailedTask(
                now_s - failed.now_s,
                failed.name,
                failed.engine_id if failed.engine_id >= 0 else None,
                failed.cause,
                failed.function,
            )
            for failed in reversed(board.failed)
        ],
        trouble,
        why_some_wait(scheduler, now_s) if waiting_count else "",
        Totals(
            board.queued_s,
            roster.placed_count,
            roster.ran_s,
            roster.ran_count,
            received_bytes,
            unrecorded_bytes,
        ),
        dict(usage),
        _balanced_count(roster),
        *progress,
    )


def _queues(
    scheduler: Scheduler,
    now_s: float,
    function_of: Callable[[Batch], str],
    client_of: Callable[[SessionId], str],
) -> tuple[int, list[Queue]]:
    """Return how many tasks are queued at the controller, and the longest of their queues."""
    roster = scheduler.roster
    engines = roster.engines.values()
    counts: Counter[tuple[str, SessionId]] = Counter()
    places: dict[str, Lane | Engine] = {}  # by needs
    queues: dict[tuple[str, SessionId], FairQueue] = {}
    for lane in roster.lanes.values():
        needs = "" if lane.needs == ANY else str(lane.needs)
        for session_id, count in lane.queue.counts().items():
            counts[needs, session_id] += count
            places[needs] = lane
            queues[needs, session_id] = lane.queue
    for engine in engines:
        for session_id, count in engine.direct.counts().items():
            counts[ONE_ENGINE, session_id] += count
            queues[ONE_ENGINE, session_id] = engine.direct
    if engines:
        places[ONE_ENGINE] = max(engines, key=lambda engine: engine.direct.count)
    longest = nlargest(QUEUES_SHOWN_MAX, counts.items(), key=lambda item: item[1])
    causes = {
        needs: why_queued(scheduler, places[needs], now_s)
        for needs in dict.fromkeys(needs for (needs, _), _ in longest)
    }
    return counts.total(), [
        Queue(
            needs,
            who,
            client_of(who),
            count,
            causes[needs],
            _calls(queues[needs, who].first_of(who), function_of),
        )
        for (needs, who), count in longest
    ]


def _calls(batch: Batch | None, function_of: Callable[[Batch], str]) -> str:
    """Name the functions and labels in a queue, from this batch on."""
    names: dict[str, None] = {}
    for _ in range(BATCHES_NAMED_MAX):
        if batch is None:
            break
        names[call_name(function_of(batch), batch.label)] = None
        batch = batch.behind
    more = ["..."] if len(names) > CALLS_NAMED_MAX else []
    return ", ".join([*names][:CALLS_NAMED_MAX] + more)


def _balanced_count(roster: Roster) -> int:
    """Return how many ready tasks more engines could run, if they are like the present ones."""
    return sum(
        lane.queue.count
        for lane in roster.lanes.values()
        if not lane.needs.engine_ids and (lane.engines or not roster.engines)
    )


def _load(engine: Engine, now_s: float, function_of: Callable[[Batch], str]) -> EngineLoad:
    current, peer = engine.current, engine.info.peer
    return EngineLoad(
        engine.id,
        peer.host,
        peer.host_id,
        peer.pid,
        _state(engine),
        "" if current is None else current.name,
        "" if current is None else function_of(current),
        0.0 if current is None else now_s - engine.since_s,
        len(engine.placed),
        engine.direct.count,
        engine.ended_count,
        "" if current is None else current.id,
        engine.may_be_needed,
    )


def _state(engine: Engine) -> Literal["idle", "busy", "draining", "away"]:
    if engine.is_away:
        return "away"
    if engine.is_draining:
        return "draining"
    return "busy" if engine.placed else "idle"
