"""An engine keeps its results, in order, until the controller has acknowledged them."""

from __future__ import annotations

from collections.abc import Sequence

from helpers_queue import batch_of, open_ids

from parallelz.engine.tasks.results import Results
from parallelz.engine.tasks.workqueue import QueuedTask, WorkQueue
from parallelz.ids import SessionId, TaskId, number_of
from parallelz.protocol.envelope import Buffer, Item
from parallelz.protocol.messages import LinkName, Message, TaskFinished

ME = SessionId("me")


class FakeLink:
    """A link whose other end acknowledges when it is told to."""

    def __init__(self, link: LinkName = "bulk") -> None:
        self.link = link
        self.put_count = 1
        self.acknowledged_count = 0
        self.items: list[Item] = []

    def put(self, message: Message, buffers: Sequence[Buffer] = ()) -> None:
        self.items.append((message, buffers))


def plain(number: int) -> TaskFinished:
    return TaskFinished(TaskId(f"me-{number}"), "ok", number, number + 0.5, b"", run=1)


def numbers(link: FakeLink) -> list[int]:
    """Return the number of the task in each message."""
    return [number_of(message.task_id) for message, _ in link.items]


def test_a_task_that_waited_for_others_is_reported_after_them() -> None:
    results, link = Results(WorkQueue()), FakeLink()
    first, second, third = (QueuedTask(ME, n, 1, None, b"", start=n) for n in range(3))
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
    assert [numbers(bulk), numbers(control)] == [[0, 1, 4, 5], [2, 3]]
    control.acknowledged_count = 1
    assert (results.settle(control), results.settle(bulk)) == (True, False)
    assert open_ids(queue) == ["me-0", "me-1", "me-4", "me-5"]
    assert len(results.unacknowledged("bulk")) == 4
    bulk.acknowledged_count = 1
    assert results.settle(bulk)
    assert open_ids(queue) == []
    assert not results.unsettled()
