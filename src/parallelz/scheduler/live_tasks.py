"""All tasks that have not ended, in batches.

A caller that names some tasks gets batches that consist of exactly those tasks.
"""

from __future__ import annotations

from collections.abc import Iterable

from parallelz.ids import EngineId, SessionId, TaskId, number_of, parse_task_id, spans_of
from parallelz.scheduler.batch import Batch

BATCH_COUNT_MAX = 16_384
"""Tasks in a batch, and numbers in a block of `_ClientTasks`."""


class _ClientTasks:
    """The unfinished batches of one client, found by the number of any of their tasks.

    A batch is a range of consecutively numbered tasks. Only its first number is indexed, so a
    large map needs no entry for each task.

    Attributes
    ----------
    batches
        By the number of the first task. Read-only for callers.
    """

    __slots__ = ("_starts", "batches")

    def __init__(self) -> None:
        self.batches: dict[int, Batch] = {}
        # By block of numbers: one bit for the first task of each batch that had several.
        self._starts: dict[int, int] = {}

    def add(self, batch: Batch) -> None:
        self.batches[batch.number] = batch
        if batch.count > 1:
            block, place = divmod(batch.number, BATCH_COUNT_MAX)
            self._starts[block] = self._starts.get(block, 0) | (1 << place)

    def remove(self, batch: Batch) -> None:
        del self.batches[batch.number]
        if not self._starts:
            return
        block, place = divmod(batch.number, BATCH_COUNT_MAX)
        starts = self._starts.get(block, 0)
        if starts >> place & 1:
            starts ^= 1 << place
            if starts:
                self._starts[block] = starts
            else:
                del self._starts[block]

    def at(self, number: int) -> Batch | None:
        batch = self.batches.get(number)
        if batch is not None or not self._starts:
            return batch
        block, place = divmod(number, BATCH_COUNT_MAX)
        starts = self._starts.get(block, 0) & ((1 << place) - 1)
        if not starts:  # a batch may reach into the next block, but not beyond it
            block -= 1
            starts = self._starts.get(block, 0)
        if not starts:
            return None
        batch = self.batches[block * BATCH_COUNT_MAX + starts.bit_length() - 1]
        return batch if number < batch.end else None


class LiveTasks:
    """The scheduler's index of all tasks that have not ended (*live* tasks), by client.

    ``len`` is the number of tasks, and ``in`` tests whether a task with this id is live.
    """

    def __init__(self) -> None:
        self._count = 0
        self._clients: dict[SessionId, _ClientTasks] = {}

    def __len__(self) -> int:
        return self._count

    def __contains__(self, task_id: TaskId) -> bool:
        return self.find(task_id) is not None

    def clients(self) -> list[SessionId]:
        """Return the session ids of the clients that have unfinished tasks."""
        return [session_id for session_id, client in self._clients.items() if client.batches]

    def batches(self) -> list[Batch]:
        """Return all unfinished tasks as batches, by client and then by task number.

        This visits every batch, so it is for reports such as the queue status, not for placing
        tasks.
        """
        return [batch for session_id in self._clients for batch in self.of(session_id)]

    def of(self, session_id: SessionId) -> list[Batch]:
        """Return the unfinished tasks of one client as batches, sorted by task number.

        The list is a copy, so the caller may end or split batches meanwhile.
        """
        client = self._clients.get(session_id)
        return [] if client is None else [batch for _, batch in sorted(client.batches.items())]

    def by_arrival(self, session_id: SessionId) -> Iterable[Batch]:
        """Return a client's unfinished batches in the order they arrived or were split.

        Unlike `of`, this neither sorts nor copies, so a search that stops early is cheap. No
        batch may be added, split or removed during the iteration.
        """
        client = self._clients.get(session_id)
        return () if client is None else client.batches.values()

    def add(self, batch: Batch) -> None:
        """Register a batch of newly submitted tasks, so that each can be found by its id.

        The batch must have at most `BATCH_COUNT_MAX` tasks, because a lookup searches no
        further back.
        """
        client = self._clients.get(batch.session_id)
        if client is None:
            client = self._clients[batch.session_id] = _ClientTasks()
        client.add(batch)
        self._count += batch.count

    def remove(self, batch: Batch) -> None:
        client = self._clients[batch.session_id]
        client.remove(batch)
        if not client.batches:
            del self._clients[batch.session_id]  # a dict never shrinks by itself
        self._count -= batch.count

    # -- finding ---------------------------------------------------------------------------

    def find(self, task_id: TaskId) -> Batch | None:
        """Return the batch that contains a task; None if the task has ended or is unknown.

        The result may contain other tasks, too; `alone` splits them off.
        """
        parsed = parse_task_id(task_id)
        return None if parsed is None else self.at(*parsed)

    def at(self, session_id: SessionId, number: int) -> Batch | None:
        """Return the batch that contains a client's task `number`; None if it is not live.

        This is like `find`, but needs no task id, which saves building and parsing a string for
        each task of a range.
        """
        client = self._clients.get(session_id)
        return None if client is None else client.at(number)

    def are_on(self, engine_id: EngineId, session_id: SessionId, numbers: range) -> bool:
        """Return whether a client's tasks `numbers` are all unfinished and on this engine."""
        number = numbers.start
        while number < numbers.stop:
            batch = self.at(session_id, number)
            if batch is None or batch.engine_id != engine_id:
                return False
            number = batch.end
        return True

    # -- splitting -------------------------------------------------------------------------

    def split(self, batch: Batch, count: int) -> Batch:
        """Split a batch behind its first `count` tasks; return the batch of the others."""
        rest = batch.split(count)
        self._clients[batch.session_id].add(rest)
        return rest

    def cut(self, batch: Batch, number: int, end: int) -> Batch:
        """Split a batch so that one consists of its tasks from `number` to before `end`.

        Return that batch.

        Parameters
        ----------
        number
            The number of a task in the batch.
        end
            Greater than `number`. It may be beyond the end of the batch.
        """
        if number > batch.number:
            batch = self.split(batch, number - batch.number)
        if end < batch.end:
            self.split(batch, end - number)
        return batch

    def alone(self, batch: Batch, task_id: TaskId) -> Batch:
        """Split the task `task_id` off its batch, and return it as a batch of one."""
        if batch.count == 1:
            return batch
        number = number_of(task_id)
        return self.cut(batch, number, number + 1)

    def apart(self, batch: Batch) -> list[Batch]:
        """Split a batch into batches of one task each, and return them in order."""
        tasks = [batch]
        while tasks[-1].count > 1:
            tasks.append(self.split(tasks[-1], 1))
        return tasks

    def exactly(self, task_ids: Iterable[TaskId]) -> list[Batch]:
        """Return batches that consist of exactly these tasks, splitting others if necessary.

        Tasks that have ended are left out, and the order is kept.
        """
        found: list[Batch] = []
        # Each once, because a second lookup would split a batch that was found before.
        for session_id, number, end in spans_of(dict.fromkeys(task_ids)):
            place = number
            while place < end:
                batch = self.at(session_id, place)
                if batch is None:
                    place += 1
                    continue
                part = self.cut(batch, place, end)
                found.append(part)
                place = part.end
        return found
