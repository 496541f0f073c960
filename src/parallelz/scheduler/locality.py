"""Sends tasks to their data, unless waiting for that host costs more than moving the bytes.

A ready task with large inputs gets a *home*: the site that has most of their bytes. It waits in
a lane that only the engines of that site belong to. An idle engine elsewhere *steals* the first
task of such a lane if the lane's backlog would take longer than the additional transfers. If
nobody knows how long a running task takes, it is expected to run as long again as it has run.
So a task never waits much longer for its home than the transfer would have taken, unless the
other engines have tasks of the same client to run meanwhile, or are receiving inputs for some.

Tasks whose large results will be combined are *siblings*. When one is placed, its site becomes
the home of the others, because their results would otherwise have to follow.
For the same reason, a map with ``keep=True`` is divided into one *run* of neighbours per site.
Siblings in another map also go to the front of their lane (`dispatch`).
A full site gets no task that keeps a large result, unless it has its inputs or all are full.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Sequence

from parallelz.ids import Digest
from parallelz.scheduler.batch import Batch
from parallelz.scheduler.locations import Locations, Value, missing_bytes
from parallelz.scheduler.roster import Engine, Lane, Roster
from parallelz.scheduler.task import READY
from parallelz.structures.lru import LRU

PERIOD_S = 0.05  # how often to reconsider while tasks wait for their homes
SIBLINGS_COUNT_MAX = 4  # more would make one host do the work of many
FUNCTIONS_COUNT_MAX = 1024
PATIENCE = 10  # how many times longer a task waits if the thief has other work for its client


class Locality:
    """Chooses the host that should run a task because its data is there: the task's *home*.

    It also decides when an idle engine of another host may steal the task.

    Attributes
    ----------
    due_s
        When to look for tasks to steal, even if nothing happens. None: no task has a home.
    result_bytes
        The size of the latest result that stayed on its host, by function.
    """

    def __init__(self, roster: Roster, locations: Locations) -> None:
        self._roster = roster
        self._locations = locations
        self.due_s: float | None = None
        self.result_bytes: LRU[Digest, int] = LRU(FUNCTIONS_COUNT_MAX)

    def attracts(self, engine: Engine, sibling: Batch) -> bool:
        """Return whether the task `sibling` should wait for the host of `engine`."""
        is_free = sibling.state is READY and not (sibling.is_direct or sibling.home)
        is_large = sibling.digest in self.result_bytes and not self._inputs_of(sibling)
        return is_free and is_large and engine.id in self._roster.lane_of(sibling).engines

    def _is_full(self, engine: Engine, task: Batch) -> bool:
        """Return whether an engine's host lacks room for the result of a task with `keep`."""
        site = self._locations.sites.get(engine.site)
        if site is None or task.options is None or not task.options.keep:
            return False
        nbytes = self.result_bytes.get(task.digest, 0)
        # Without a positive limit, the site has only seen one result that was too large.
        return bool(nbytes) and 0 < site.full_bytes < site.load_bytes + nbytes

    def roomier_site(self, task: Batch, engine: Engine, now_s: float) -> str:
        """Return the id of another host for a task whose result would not fit on the engine's.

        Return "" if the result fits, if the task has large inputs, or if all hosts are full.
        """
        if not self._is_full(engine, task) or self._inputs_of(task):
            return ""
        sites = self._locations.sites
        wide = self._roster.lane_for(self._roster.lane_of(task).needs._replace(site=""))
        others = (engine for engine in wide.takers() if engine.site in sites)
        roomy = [sites[each.site] for each in others if not self._is_full(each, task)]
        if not roomy:
            return ""
        self.due_s = now_s + PERIOD_S
        return min(roomy, key=lambda site: site.load_bytes).id

    def choose_home(self, task: Batch, now_s: float) -> None:
        """Set `task.home` to the host that is best placed to read the task's large inputs.

        It is set to "" if any engine will do.
        """
        task.home = ""
        values = self._inputs_of(task)
        if not values:
            return
        lane = self._roster.lane_of(task)

        def cost(engine: Engine) -> tuple[int, float]:
            # While the engine waits for a transfer, so do the other tasks of its site.
            weight = 1 if self._first_at(lane, engine.site) is None else 2
            return weight * missing_bytes(values, engine.site), self._left_s(engine, now_s)

        best = min(
            (e for e in self._near(values, lane) if e.takes_tasks), key=cost, default=None
        )
        if best is not None:
            task.home, self.due_s = best.site, now_s + PERIOD_S

    def must_fetch(self, task: Batch) -> bool:
        """Return whether the host for which a task waits lacks some of its large inputs.

        An input that is already on its way counts as present.
        """
        return missing_bytes(self._inputs_of(task), task.home) > 0

    def _first_at(self, lane: Lane, site: str) -> Batch | None:
        """Return the first ready task that waits for the host `site`; None if there is none.

        Only tasks that otherwise have the needs of the queue `lane` count.
        """
        own = self._roster.lanes.get(lane.needs._replace(site=site)) if site else None
        return None if own is None else own.queue.head()

    def runs_of(self, batch: Batch, now_s: float) -> Iterator[tuple[int, int, str]]:
        """Divide a batch into one range of consecutive tasks for each host.

        Yield the number of a range's first task, the number after its last, and the id of the
        host. The ranges are proportional to the hosts' engines: tasks 0 to 99 on hosts with 3
        and 1 engines give ``(0, 75, a)`` and ``(75, 100, b)``. Yield nothing if the batch
        should stay whole.
        """
        lane = self._roster.lane_of(batch)
        if batch.count <= max(len(lane.engines), 1) or lane.needs.is_planned:
            return
        if batch.options is not None and batch.options.is_read_in_order:
            return  # the results of later runs would pile up
        sites = Counter(engine.site for engine in lane.takers())
        first, count, number, before_count = batch.number, batch.count, batch.number, 0
        for site, engine_count in sites.items() if len(sites) > 1 else ():
            before_count += engine_count
            end = first + count * before_count // sites.total()
            yield number, end, site
            number, self.due_s = end, now_s + PERIOD_S

    def thefts(self, now_s: float) -> Iterator[tuple[Batch, Engine]]:
        """Yield tasks that should stop waiting for the host with their data.

        Each comes with the idle engine elsewhere that should run it. The caller must place each
        task before it asks for the next.
        """
        lanes = [
            lane for lane in self._roster.lanes.values() if lane.needs.site and lane.queue.count
        ]
        self.due_s = now_s + PERIOD_S if lanes else None
        for lane in lanes:
            while (task := lane.queue.head()) is not None and lane.room.choose(0) is None:
                last = task.chain.last if task.chain else None
                if last and last.options and last.options.keep and not last.options.inputs:
                    task = last  # the end of a run, which has no inputs to move
                thief = self._thief_of(task, lane, now_s)
                if thief is None:
                    break
                yield task, thief

    def _thief_of(self, task: Batch, lane: Lane, now_s: float) -> Engine | None:
        wide = self._roster.lane_for(lane.needs._replace(site=""))
        idle, rival = wide.room.choose(0), wide.queue.head()
        if idle is None or (rival is not None and rival.priority > task.priority):
            return None
        values = self._inputs_of(task)
        engines = [*(e for e in self._near(values, wide) if not e.rank), wide.engines[idle.id]]
        if any(self._is_full(engine, task) for engine in engines):
            engines = [e for e in wide.takers() if not (e.rank or self._is_full(e, task))]
        if not engines:
            # Its home may have lost its engines, and all other sites may be full.
            return None if lane.takers() else wide.engines[idle.id]
        thief = min(engines, key=lambda engine: missing_bytes(values, engine.site))
        if (own := self._first_at(lane, thief.site)) and own.priority >= task.priority:
            return None  # it has work whose data need not move
        more_bytes = missing_bytes(values, thief.site) - missing_bytes(values, task.home)
        if not values:  # a sibling
            more_bytes = self.result_bytes.get(task.digest, 0)
        cost_s = more_bytes / self._locations.bytes_per_s
        site = self._locations.sites.get(thief.site)
        if wide.queue.head_beside(task) is not None or (site and site.meeting_count):
            cost_s *= PATIENCE  # the thief would be idle during the transfer
        return thief if cost_s <= self._backlog_s(task, lane, now_s) else None

    def _backlog_s(self, first: Batch, lane: Lane, now_s: float) -> float:
        """Return how long the last task in a host's queue is expected to wait for an engine.

        `lane` is that queue, and `first` is its first task.
        """
        engines = lane.takers()
        if not engines:
            return math.inf
        left_s = min(self._left_s(engine, now_s) for engine in engines)
        each_s = self._roster.duration_s(first.digest)
        alike = [e for e in engines if e.current and e.current.digest == first.digest]
        if each_s is None:
            each_s = max((now_s - engine.since_s for engine in alike), default=0.0)
        # Other tasks may keep the home busy forever; then the wait so far counts, too.
        waited_s = 0.0 if alike else now_s - first.ready_s
        return max(left_s + (lane.queue.count - 1) * each_s / len(engines), waited_s)

    def _left_s(self, engine: Engine, now_s: float) -> float:
        """Estimate how many seconds an engine needs for its running and queued tasks.

        An overdue task is expected to go on for as long as it is overdue.
        """
        current = engine.current
        if current is None:
            return 0.0
        usual_s = self._roster.duration_s(current.digest) or 0.0
        return abs(usual_s - (now_s - engine.since_s)) + engine.load_s - current.expected_s

    def _inputs_of(self, task: Batch) -> list[Value]:
        return [] if task.options is None else self._locations.inputs(task.options.inputs)

    def _near(self, values: Sequence[Value], lane: Lane) -> list[Engine]:
        """Return the engines of a queue whose hosts have or are fetching any of these values.

        Engines that are reserved for actors are left out.
        """
        sites = {site: None for value in values for site in (*value.copies, *value.arriving)}
        found = (engine for site in sites for engine in self._roster.by_site.get(site, ()))
        return [e for e in found if e.id in lane.engines and e.id not in lane.spared]
