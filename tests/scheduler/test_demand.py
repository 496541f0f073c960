"""How many engines a cluster has that may choose their number."""

from __future__ import annotations

from helpers_scheduler import (
    ME,
    arrive,
    engine_session,
    finish,
    lose,
    submit_direct,
    submit_map,
)

from parallelz.ids import EngineId, SessionId
from parallelz.scheduler.demand import Change, Demand
from parallelz.scheduler.events import Event
from parallelz.scheduler.overview import overview
from parallelz.scheduler.scheduler import Scheduler

NOTHING = Change()


class Watched:
    """A scheduler with 2 to 10 engines, which end after 60 s without a task."""

    def __init__(self, engine_count: int = 2) -> None:
        self.core = Scheduler()
        self.demand = Demand(2, 10, 60.0)
        self.now_s = 0.0
        self.join(*range(engine_count))
        self.look()

    def join(self, *numbers: int) -> None:
        for number in numbers:
            self.hear(arrive(number), engine_session(number))

    def hear(self, event: Event, source: SessionId = ME) -> None:
        self.core.handle(event, source, self.now_s)

    def run(self, first: int, count: int) -> None:
        """Let running tasks end, each after a second."""
        for number in range(first, first + count):
            batch = self.core.tasks.find(finish(number).task_id)
            assert batch is not None
            engine_id = self.core.board.tasks.alone(batch, finish(number).task_id).engine_id
            assert engine_id is not None
            self.hear(finish(number), engine_session(engine_id))

    def look(self, after_s: float = 1.0, *, is_growing: bool = False) -> Change:
        self.now_s += after_s
        seen = overview(self.core, self.now_s, str)
        return self.demand.look(seen, self.now_s, is_growing=is_growing)


def test_long_tasks_get_an_engine_each_up_to_the_limit() -> None:
    few, many = Watched(), Watched()
    few.hear(submit_map(0, 5))
    many.hear(submit_map(0, 50))
    assert few.look() == many.look() == NOTHING  # perhaps they start at once
    assert few.look() == Change(3)
    assert many.look() == Change(8)


def test_no_more_are_started_while_some_are_on_their_way() -> None:
    watched = Watched()
    watched.hear(submit_map(0, 5))
    watched.look()
    assert watched.look(is_growing=True) == NOTHING
    watched.join(2, 3)
    watched.look()
    assert watched.look() == Change(1)


def test_what_waits_for_a_few_seconds_needs_no_more_engines() -> None:
    watched = Watched()
    watched.hear(submit_map(0, 22))
    watched.look()
    watched.run(0, 4)  # so the other 16 would start within 4 s
    assert watched.look() == NOTHING


def test_how_many_are_needed_depends_on_how_fast_tasks_start() -> None:
    watched = Watched()
    watched.hear(submit_map(0, 86))
    watched.look()
    watched.run(0, 4)  # 80 wait, which takes two engines 20 s
    assert watched.look() == Change(2)


def test_tasks_of_certain_engines_need_no_others() -> None:
    watched = Watched()
    for first in range(0, 20, 2):
        watched.hear(submit_direct(first, [0, 1]))
    watched.look()
    assert watched.look() == NOTHING


def test_the_newest_end_when_they_have_been_idle_for_long() -> None:
    watched = Watched(4)
    assert watched.look(59.0) == NOTHING
    assert watched.look() == Change(idle=(EngineId(2), EngineId(3)))


def test_an_engine_that_has_worked_is_not_idle() -> None:
    watched = Watched(3)
    watched.look(59.0)
    watched.hear(submit_map(0, 3))
    watched.run(0, 3)
    assert watched.look() == NOTHING
    assert watched.look(60.0) == Change(idle=(EngineId(2),))


def test_an_engine_with_variables_stays() -> None:
    watched = Watched(4)
    watched.hear(submit_direct(0, [2]))
    watched.run(0, 1)
    watched.look()
    assert watched.look(60.0) == Change(idle=(EngineId(3),))


def test_engines_are_started_again_when_all_have_ended() -> None:
    watched = Watched()
    for number in (0, 1):
        watched.hear(lose(number), engine_session(number))
    watched.hear(submit_map(0, 3))
    watched.look()
    assert watched.look() == Change(3)
