"""Handles tasks that were killed for lack of memory, and engines that left with a leak."""

from __future__ import annotations

from parallelz.ids import SessionId
from parallelz.protocol.messages import EngineDied, TaskFinished
from parallelz.protocol.states import LEAKED
from parallelz.scheduler.batch import Batch
from parallelz.scheduler.board import Board
from parallelz.scheduler.events import Warn
from parallelz.scheduler.roster import Engine

LEAK_WARNING = (
    "tasks leak memory, so engines are replaced between two tasks before they reach their"
    " memory_limit. Look for a growing list or cache, unclosed figures, or a leaking library"
)


class MemoryLosses:
    """Reacts when tasks are killed for lack of memory, or engines are replaced for a leak.

    After a kill, the host runs fewer tasks of that function at once (see `Throttles`), and a
    retry of the killed task runs alone. After a leak, each affected client is warned once.
    """

    def __init__(self, board: Board) -> None:
        self._board = board
        self._planner = board.planner
        self._warned: set[SessionId] = set()  # about a leak

    def note_death(self, engine: Engine, event: EngineDied) -> str:
        """Check whether an engine has died for lack of memory; return the cause for users.

        Call this while it still has its tasks. After such a kill, fewer tasks of the running
        function may share the host, and the returned cause has sizes and advice added.
        """
        if event.cause.startswith(LEAKED):
            self._warn_of_leak(engine)
        task = engine.placed.first
        if not event.killed_bytes or task is None or event.started_count <= engine.ended_count:
            return event.cause
        task = self._board.tasks.alone(task, task.id)
        cause, newline, last_words = event.cause.partition("\n")
        explanation = self._note_kill(task, engine, event.killed_bytes)
        return f"{cause}. {explanation}{newline}{last_words}"

    def note_end(self, task: Batch, engine: Engine, event: TaskFinished) -> None:
        """Learn from a finished task whether its function needs too much memory.

        If a program that the task started was killed for lack of memory, that counts like a
        kill of the task.
        """
        outputs = event.outputs
        if outputs is not None and outputs.killed_bytes:
            self._note_kill(task, engine, outputs.killed_bytes)
        elif event.status == "ok":
            self.note_success(task, engine, 0 if outputs is None else outputs.peak_memory or 0)

    def note_success(self, batch: Batch, engine: Engine, peak_bytes: int = 0) -> None:
        """Note that tasks have succeeded, to learn how much memory their function needs.

        `peak_bytes` is the most memory that the engine used. It is 0 for short tasks, which are
        not measured.
        """
        if (throttles := self._planner.throttles).by_function:
            self._board.actions += throttles.note_success(batch, engine, peak_bytes)

    def _note_kill(self, task: Batch, engine: Engine, task_bytes: int) -> str:
        board, planner = self._board, self._planner
        explanation = planner.throttles.note_kill(task, engine, task_bytes, board.now_s)
        if not task.is_direct:
            task.runs_alone = planner.is_needed = True
            host = planner.hosts.of[engine.id]
            planner.headroom.refresh(host, board.now_s)
            for other in host.engines.values():
                if other is not engine:
                    board.recall_waiting(other, is_direct=False)
        return explanation

    def _warn_of_leak(self, engine: Engine) -> None:
        clients = [batch.session_id for batch in engine.placed]
        clients += [client for lane in engine.lanes for client in lane.queue.counts()]
        for client in clients or self._board.ended:
            if client not in self._warned:
                self._warned.add(client)
                self._board.actions.append(Warn(client, LEAK_WARNING))

    def forget(self, session_id: SessionId) -> None:
        self._warned.discard(session_id)
        self._planner.headroom.forget(session_id)
