"""Chooses which ready task goes to which engine next; `Board.place` then moves it there.

The direct tasks of an engine go first, then those that `planner` chooses, then the other lanes
by priority and by which client's turn it is. `locality` sends tasks to their large inputs.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from parallelz.ids import TaskId
from parallelz.scheduler.batch import Batch
from parallelz.scheduler.board import Board
from parallelz.scheduler.events import ReleaseEngine
from parallelz.scheduler.hosts import options_of
from parallelz.scheduler.locality import SIBLINGS_COUNT_MAX
from parallelz.scheduler.needs import needs_of
from parallelz.scheduler.roster import RANK_MAX, Engine, Lane
from parallelz.scheduler.task import READY


class Dispatcher:
    def __init__(self, board: Board) -> None:
        self._board = board
        self._tasks = board.tasks
        self._roster = board.roster
        self._planner = board.planner
        self._locality = board.locality
        self._attracting: list[Batch] = []  # placed tasks that may have ready siblings

    def fill(self) -> None:
        """Place ready tasks until no task is left or no engine has room."""
        if self._board.to_check:
            engines, self._board.to_check = self._board.to_check, {}
            for engine in engines.values():
                if self._roster.engines.get(engine.id) is engine:  # else it was lost meanwhile
                    self._fill_direct(engine)
        if not self._planner.is_needed:
            self._fill_lanes()
            return
        while True:
            self._place_planned(self._planner.plan(self._board.now_s))
            self._fill_lanes()
            if not self._place_planned(self._planner.plan_rest(self._board.now_s)):
                self._board.actions += self._planner.conclude(self._board.now_s)
                return

    def _place_planned(self, choices: Iterable[tuple[Batch, Engine]]) -> bool:
        """Place the first task of each batch on its engine; return whether there was any.

        These tasks bypass the order of their queue.
        """
        has_placed = False
        for batch, engine in choices:
            self.place_out_of_turn(self._tasks.alone(batch, batch.id), engine)
            has_placed = True
        return has_placed

    def _fill_lanes(self) -> None:
        if self._board.homeless or self._attracting or self._locality.due_s is not None:
            self._steal()  # first, or other tasks would always take the idle engines
        self._fill_awake()
        while self._locality.due_s is not None:
            self._steal()  # the homes may have become busy
            if not self._roster.awake:
                break
            self._fill_awake()  # the thief's site may have further idle engines

    def _fill_awake(self) -> None:
        awake = self._roster.awake
        while awake:
            if len(awake) > 1:
                self._fill_next_lane()
                continue
            (lane,) = awake
            queue = lane.queue
            while (batch := queue.head()) is not None:
                found = self._roster.room_for(lane, batch.digest)
                if found is None:
                    break
                self._place_some(batch, found, lane)
            awake.pop(lane, None)

    def _steal(self) -> None:
        homeless, self._board.homeless = self._board.homeless, []
        self.rehome(task for task in homeless if task.state is READY)
        while self._attracting:
            self._attract_siblings(self._attracting.pop())
        for task, engine in self._locality.thefts(self._board.now_s):
            if task.count > 1 and engine.site:  # the second half becomes a run of the thief
                task = self._tasks.split(task, task.count - task.count // 2)
                self._move(task, engine.site)
            self.place_out_of_turn(self._tasks.alone(task, task.id), engine)

    def rehome(self, tasks: Iterable[Batch]) -> None:
        """Queue each ready task for the host that holds most of its large inputs.

        A map with ``keep=True`` is divided among the hosts instead, in consecutive ranges.
        """
        for task in tasks:
            before = self._roster.lane_of(task)
            self._locality.choose_home(task, self._board.now_s)
            self._requeue(task, before)
            for number, end, site in self._locality.runs_of(task, self._board.now_s):
                rest = self._tasks.at(task.session_id, number)
                assert rest is not None
                self._move(self._tasks.cut(rest, number, end), site)

    def _siblings_of(self, task_id: TaskId) -> Iterator[tuple[TaskId, Batch]]:
        """Yield the id and the batch of each live task that feeds the same task as this one.

        For ``add(a, b)``, the siblings of `a` are `b` and `a` itself. Running them at the same
        time and on one host saves memory and transfers. Consumers with more than
        `SIBLINGS_COUNT_MAX` inputs are skipped.
        """
        for wait in self._board.waits.by_task.get(task_id, ()):
            inputs = () if wait.task.options is None else wait.task.options.inputs
            if len(inputs) > SIBLINGS_COUNT_MAX or task_id not in inputs:
                continue
            for each in inputs:
                if (batch := self._tasks.find(each)) is not None:
                    yield each, batch

    def _attract_siblings(self, task: Batch) -> None:
        engine = None if task.engine_id is None else self._roster.engines[task.engine_id]
        for task_id, batch in self._siblings_of(task.id):
            if engine is not None and self._locality.attracts(engine, batch):
                self._move(self._tasks.alone(batch, task_id), engine.site)

    def _advance_siblings(self, placed: Batch) -> None:
        """Move tasks to the front of their queue if their results are combined with these.

        In ``add(a[i], b[i])`` over two maps, placing ``a[i]`` makes ``b[i]`` go next. Otherwise
        all results of `a` would stay in memory until `b` starts.
        """
        for own_id in placed.task_ids():
            if len(self._board.waits.by_task.get(own_id, ())) > SIBLINGS_COUNT_MAX:
                continue  # it is held for long anyway
            for task_id, batch in self._siblings_of(own_id):
                if (
                    batch.state is READY
                    and not batch.is_direct
                    and batch.origin != placed.origin
                ):
                    sibling = self._tasks.alone(batch, task_id)
                    queue = self._roster.lane_of(sibling).queue
                    queue.remove(sibling)
                    queue.push(sibling, first=True)

    def _move(self, batch: Batch, site: str) -> None:
        """Move a ready batch to the queue for the engines of the host with the id `site`."""
        before, batch.home = self._roster.lane_of(batch), site
        self._requeue(batch, before)

    def _requeue(self, task: Batch, before: Lane) -> None:
        self._roster.change_lane(task, before, must_fetch=self._locality.must_fetch(task))

    def _fill_next_lane(self) -> None:
        """Place tasks from the queue whose turn it is, when several queues have ready tasks.

        A queue that can place nothing now is skipped until it is woken again.
        """
        best: tuple[Lane, Batch, Engine] | None = None
        best_rank = (0, 0.0, False)
        awake = self._roster.awake
        blocked: list[tuple[tuple[int, float, bool], Lane]] = []  # they need an idle engine
        for lane in list(awake):
            batch = lane.queue.head()
            if batch is None or lane.room.choose(RANK_MAX) is None:
                del awake[lane]
                continue
            used_s = self._roster.shares.of(batch.session_id)
            # Tasks that can run anywhere go last.
            rank = (-batch.priority, used_s, lane is self._roster.open)
            if (engine := self._roster.room_for(lane, batch.digest)) is None:
                blocked.append((rank, lane))
            elif best is None or rank < best_rank:
                best, best_rank = (lane, batch, engine), rank
        if best is None:
            awake.clear()
            return
        lane, batch, engine = best
        if engine.placed and any(r < best_rank and engine.id in b.engines for r, b in blocked):
            del awake[lane]  # or the engine would never become idle for them
        else:
            self._place_some(batch, engine, lane)

    def _fill_direct(self, engine: Engine) -> None:
        while (task := engine.direct.head()) is not None:
            if task.unresolved or not self._roster.has_room_for(engine, task):
                return
            engine.direct.remove(task)
            # An actor keeps its engine only while it is open.
            engine.may_be_needed |= not (engine.actor_count or options_of(task).creates_actor)
            self._board.place(task, engine)
        if engine.is_draining and not (engine.placed or engine.is_dismissed):
            self._board.actions.append(ReleaseEngine(engine.id))

    def _place_some(self, batch: Batch, engine: Engine, lane: Lane) -> None:
        """Give an engine as many of a batch's first tasks as it has room for."""
        is_large = batch.digest in self._locality.result_bytes
        if is_large and (site := self._locality.roomier_site(batch, engine, self._board.now_s)):
            self._move(batch, site)
            return
        waits = self._board.waits.by_task
        is_piped = is_large or bool(waits and batch.id in waits)
        count = self._roster.grant(engine, lane, batch, self._board.now_s, is_piped=is_piped)
        if not count:  # its credit has shrunk
            self._roster.sort(engine)
            return
        if count < batch.count:
            self._tasks.split(batch, count)
        lane.queue.remove(batch)
        if lane.needs.engine_ids is not None:
            engine.may_be_needed = True
        self._board.place(batch, engine)
        if is_piped and waits and (is_large or (batch.options and batch.options.keep)):
            self._advance_siblings(batch)
        if is_large and batch.id in waits:
            self._attracting.append(batch)

    def may_have(self, engine: Engine, task: Batch) -> bool:
        """Whether a ready task may be placed on this engine out of turn.

        A running task that waits for another one lends its engine to it, which avoids a
        deadlock. The engine must meet the task's needs and still accept such tasks; it need not
        have room.
        """
        if task.is_direct:
            is_own = task.engine_ids == (engine.id,)
            return is_own and engine.takes_direct and not task.unresolved
        is_leaving = engine.is_draining or engine.is_dismissed
        return (
            not is_leaving
            and engine.meets(needs_of(task)._replace(site=""))
            and self._planner.may_borrow(engine, task, self._board.now_s)
        )

    def place_out_of_turn(self, task: Batch, engine: Engine) -> None:
        """Place a ready task on an engine even if the engine has no room.

        This bypasses the order of the queue.
        """
        queue = engine.direct if task.is_direct else self._roster.lane_of(task).queue
        queue.remove(task)
        self._board.place(task, engine)
        self._planner.book(task, engine)
