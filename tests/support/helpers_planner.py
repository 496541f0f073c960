"""Plays events to a core whose engines are on several hosts."""

from __future__ import annotations

import math

from helpers_scheduler import ME, ended, engine_session, finish, placed, task
from simulation.invariants import validate

from parallelz.ids import task_id_of
from parallelz.protocol.messages import (
    EngineInfo,
    PeerInfo,
    SubmitTask,
    TaskOptions,
)
from parallelz.scheduler.demand import Demand
from parallelz.scheduler.events import (
    EngineArrived,
    Warn,
)
from parallelz.scheduler.overview import overview
from parallelz.scheduler.scheduler import Scheduler
from parallelz.scheduler.story import why

GB = 10**9


class Play:
    """A scheduler with hosts of so many engines; it remembers which task runs where."""

    def __init__(self, *counts, **peer):
        self.core = Scheduler()
        self.core.roster.function_of = lambda batch: batch.digest.decode()
        self.now_s, self.count, self.joined_count = 0.0, 0, 0
        self.running, self.warnings = {}, []
        for host, count in enumerate(counts):
            self.join(count, f"node{host}", **peer)

    def __call__(self, event, source=ME):
        self.now_s += 0.001
        actions = self.core.handle(event, source, self.now_s)
        validate(self.core)
        self.running.update(placed(actions))
        self.warnings += [action.text for action in actions if isinstance(action, Warn)]
        return actions

    def join(self, count, host="node0", left_s=math.inf, **peer):
        for number in range(self.joined_count, self.joined_count + count):
            info = PeerInfo(host, host, number, **{"memory_bytes": 64 * GB, **peer})
            self(EngineArrived(EngineInfo(number, engine_session(number), info), "", left_s))
        self.joined_count += count

    def submit(self, count=1, function="f", client=ME, **options):
        for number in range(self.count, self.count + count):
            chosen = TaskOptions(**options) if options else None
            task_id = task_id_of(client, number)
            self(SubmitTask(task_id, function.encode(), 0.0, options=chosen), client)
        self.count += count

    def finish(self, number, **how):
        return self(finish(number, **how), engine_session(self.running.pop(number)))

    def run(self, is_broken):
        """End the running tasks in rounds, those on broken engines at once."""
        ends = []
        while self.running:
            broken = [number for number, engine in self.running.items() if is_broken(engine)]
            for number in broken or list(self.running):
                ends += ended(self.finish(number, ok=not broken, says="stale" * bool(broken)))
        return [status for _, status in ends]

    def why(self, number):
        return why(self.core, task(number), self.now_s)

    def overview(self):
        return overview(self.core, self.now_s, str)

    def change(self, count_max):
        demand = Demand(0, count_max, idle_s=100.0)
        demand.look(self.overview(), 0.0, is_growing=False)
        return demand.look(self.overview(), 1.0, is_growing=False)
