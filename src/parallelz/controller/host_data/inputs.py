"""The results that live tasks need as arguments: who has them, and what to do if they are lost.

A small result is kept here until the last task that needs it has ended. Of a large one that has
stayed on its host, only the markers are. If the task had ended before it was named as an input,
its client is asked, or the history.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import msgspec

from parallelz.controller.history.recording import Recording
from parallelz.controller.host_data.transfers import Transfers
from parallelz.controller.links.sessions import Sessions
from parallelz.controller.work import KeptResult
from parallelz.ids import TaskId
from parallelz.protocol.answers import content_of
from parallelz.protocol.buffers import Buffer
from parallelz.protocol.held import first_marker
from parallelz.protocol.messages import FetchValues, ProvideValue, Reply
from parallelz.scheduler.board import Board
from parallelz.scheduler.events import AskValues, Event, ValueProvided
from parallelz.scheduler.gathering import Gathering
from parallelz.scheduler.locations import Value
from parallelz.store.restored import Ends, ended_from


class Inputs:
    """Keeps the results that unfinished tasks take as arguments, until these tasks end.

    This way one task's result can be passed to another without waiting for the client.

    Parameters
    ----------
    later
        Passes an event to the scheduler as soon as that is possible.

    Attributes
    ----------
    wanted
        The tasks that need each input.
    values
        The inputs that have arrived.
    """

    def __init__(
        self,
        board: Board,
        sessions: Sessions,
        recording: Recording,
        transfers: Transfers,
        later: Callable[[Event], None],
    ) -> None:
        self._sessions = sessions
        self._recording = recording
        self._transfers = transfers
        self._locations = transfers.locations
        self.later = later
        self.wanted: dict[TaskId, dict[TaskId, None]] = {}
        self.values: dict[TaskId, KeptResult] = {}
        self.gathering = Gathering(board, self.wanted)

    def want(self, input_id: TaskId, task_id: TaskId) -> None:
        """Note that the task `task_id` needs the result of `input_id`, so that it is kept."""
        self.wanted.setdefault(input_id, {})[task_id] = None

    def release(self, input_id: TaskId, task_id: TaskId) -> None:
        """Note that the ended task `task_id` is done with the result of the task `input_id`."""
        self.gathering.forget(task_id, input_id)
        wanted = self.wanted.get(input_id, {})
        wanted.pop(task_id, None)
        if not wanted:
            self.wanted.pop(input_id, None)
            self._drop(input_id)

    def _drop(self, input_id: TaskId) -> None:
        self.values.pop(input_id, None)
        if (value := self._locations.results.pop(input_id, None)) is not None:
            self._locations.release(value, input_id)

    def offer(self, input_id: TaskId, result: KeptResult) -> None:
        """Keep the result of the task `input_id` if others need it and it is not here yet."""
        if input_id not in self.wanted or input_id in self.values:
            return
        self.values[input_id] = result
        value: Value | None = None
        if (marker := first_marker(result.buffers)) is not None:
            value = self._locations.hold(marker.key, marker.value_bytes, input_id)
            value.task_id = input_id
            self.gathering.add(value)
        elif result.buffers and len(self._locations.sites) > 1:
            shared = self._transfers.share(result.buffers, input_id)
            value = None if shared is None else shared[0]
        if value is not None:
            self._locations.results[input_id] = value

    def replace(self, input_id: TaskId, result: KeptResult) -> None:
        """Give waiting tasks the recomputed `result` of `input_id` in place of the lost one."""
        self._drop(input_id)
        self.offer(input_id, result)

    def ask(self, action: AskValues) -> None:
        """Get the results of finished tasks from their client, or else from the history.

        The scheduler is then told for each whether it is available.
        """
        missing: list[TaskId] = []
        for task_id in action.task_ids:
            if task_id in self.values:
                self.answer(task_id)
            else:
                missing.append(task_id)
        session = self._sessions.by_id.get(action.session_id)
        if missing and session is not None and not session.is_returning:
            session.control.put(FetchValues(missing))
        elif missing:
            self._look_up(missing)

    def _look_up(self, task_ids: list[TaskId]) -> None:
        """Get the results of these finished tasks from the history."""

        def take(reply: Reply, buffers: Sequence[Buffer], now_s: float) -> None:
            looked_up = task_ids
            if reply.error is None:
                ends = msgspec.msgpack.decode(content_of(reply, buffers), type=Ends)
                looked_up = task_ids[: ends.looked_up_count]
                for each in ends.ended:
                    ended, frames = ended_from(each)
                    if ended.status == "ok":
                        self.offer(ended.task_id, KeptResult(ended.data, frames))
            for task_id in looked_up:
                self.answer(task_id)
            if rest := task_ids[len(looked_up) :]:
                self._look_up(rest)

        if not self._recording.inquire("ends", {"task_ids": task_ids}, take):
            for task_id in task_ids:
                self.answer(task_id)

    def provide(self, message: ProvideValue, buffers: Sequence[Buffer]) -> None:
        """Accept a client's reply to a request for an earlier result that a new task needs."""
        if message.is_held:
            self.offer(message.task_id, KeptResult(message.data, buffers))
        self.answer(message.task_id)

    def answer(self, task_id: TaskId) -> None:
        """Tell the scheduler whether a task's result is available as an input.

        If the result was lost and is being computed again, the scheduler is told later.
        """
        value = self._locations.results.get(task_id)
        if value is None or not value.loss:
            self.later(ValueProvided(task_id, is_held=task_id in self.values))
        elif not self._transfers.recompute(task_id):
            self.later(ValueProvided(task_id, is_held=False, loss=value.loss))
