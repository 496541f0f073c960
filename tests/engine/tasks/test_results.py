"""Results of several tasks travel together, unless one has more to say than the others."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from helpers_queue import batch_of, open_ids

from parallelz.engine.tasks.results import Results
from parallelz.engine.tasks.workqueue import QueuedTask, WorkQueue
from parallelz.ids import SessionId, TaskId
from parallelz.protocol.buffers import Buffer
from parallelz.protocol.envelope import Item
from parallelz.protocol.messages import BatchFinished, LinkName, Message, TaskFinished
from parallelz.protocol.outputs import Outputs

ME, YOU = SessionId("me"), SessionId("you")


class FakeLink:
    """A link whose other end acknowledges when it is told to."""

    def __init__(self, link: LinkName = "bulk") -> None:
        self.link = link
        self.sender = self
        self.put_count = 1
        self.acknowledged_count = 0
        self.items: list[Item] = []

    def put(self, message: Message, buffers: Sequence[Buffer] = ()) -> None:
        self.items.append((message, buffers))


def plain(number: int, session_id: SessionId = ME, run: int = 1, **more) -> TaskFinished:
    task_id, data = TaskId(f"{session_id}-{number}"), b"%d" % number
    return TaskFinished(task_id, "ok", float(number), number + 0.5, data, run=run, **more)


def numbers(link: FakeLink) -> list[int | list[int]]:
    """Return the numbers of the tasks in each message."""
    found: list[int | list[int]] = []
    for message, _ in link.items:
        if isinstance(message, BatchFinished):
            found.append([*message.each_number])
        else:
            assert isinstance(message, TaskFinished)
            found.append(int(message.task_id.rpartition("-")[2]))
    return found


@pytest.mark.parametrize("order", [[3, 4, 5, 6], [9, 3, 11]])
def test_a_batch_stands_for_the_messages_of_its_tasks(order: list[int]) -> None:
    results, link = Results(WorkQueue()), FakeLink()
    for start, number in enumerate(order):
        results.add(QueuedTask(ME, [number], 1, None, b"", first_start=start), plain(number))
    results.put_on(link)
    ((batch, _),) = link.items
    assert isinstance(batch, BatchFinished)
    assert [batch.single(place)[0] for place in range(len(order))] == [
        TaskFinished(TaskId(f"me-{n}"), "ok", n, n + 0.5, b"%d" % n, run=1) for n in order
    ]


def test_what_is_not_alike_travels_alone() -> None:
    results, link = Results(WorkQueue()), FakeLink()
    failed = TaskFinished(TaskId("me-5"), "error", 1.0, 2.0, run=1)
    ended: list[tuple[SessionId, int, int, TaskFinished]] = [
        *((ME, number, 1, plain(number)) for number in range(5)),
        (ME, 5, 1, failed),
        (ME, 6, 1, plain(6)),
        (ME, 7, 1, plain(7)),
        (ME, 8, 2, plain(8, ME, 2)),
        (YOU, 9, 2, plain(9, YOU, 2)),
        (YOU, 11, 2, plain(11, YOU, 2)),
        (YOU, 12, 2, plain(12, YOU, 2, outputs=Outputs())),
    ]
    for start, (session_id, number, run, result) in enumerate(ended):
        results.add(QueuedTask(session_id, [number], run, None, b"", first_start=start), result)
    results.put_on(link)
    assert numbers(link) == [[0, 1, 2, 3, 4], 5, [6, 7], 8, [9, 11], 12]


def test_a_task_that_waited_for_others_is_reported_after_them() -> None:
    results, link = Results(WorkQueue()), FakeLink()
    first, second, third = (QueuedTask(ME, [n], 1, None, b"", first_start=n) for n in range(3))
    for task in (second, first, third):
        results.add(task, plain(task.number))
    results.put_on(link)
    assert numbers(link) == [1, 0, 2]


def test_tasks_are_closed_when_their_results_are_acknowledged() -> None:
    queue = WorkQueue()
    results, bulk, control = Results(queue), FakeLink(), FakeLink("control")
    queue.extend([batch_of(ME, 0, 1, None, [b""] * 6)])
    for _ in range(6):
        task = queue.start_next()
        assert task is not None
        results.add(task, plain(task.number))
        if task.number % 2:  # each link gets results in turn
            results.put_on(bulk if task.number % 4 == 1 else control)
    assert [numbers(bulk), numbers(control)] == [[[0, 1], [4, 5]], [[2, 3]]]
    control.acknowledged_count = 1
    assert (results.settle(control), results.settle(bulk)) == (True, False)
    assert open_ids(queue) == ["me-0", "me-1", "me-4", "me-5"]
    assert len(results.unacknowledged("bulk")) == 2
    bulk.acknowledged_count = 1
    assert results.settle(bulk)
    assert open_ids(queue) == []
    assert not results.unsettled()
