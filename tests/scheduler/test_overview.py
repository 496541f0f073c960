"""What someone sees who watches a cluster."""

from __future__ import annotations

import sys
from types import FrameType

from helpers_scheduler import (
    ME,
    arrive,
    engine_session,
    finish,
    lose,
    submit,
    submit_direct,
    submit_map,
)

from parallelz.ids import Digest, SessionId, TaskId
from parallelz.protocol.answers import Overview, Queue
from parallelz.protocol.error_info import ErrorInfo
from parallelz.protocol.messages import CancelTasks, SubmitTask, TaskFinished, TaskOptions
from parallelz.scheduler.events import Event
from parallelz.scheduler.overview import BATCHES_NAMED_MAX, overview
from parallelz.scheduler.scheduler import Scheduler


class Seen:
    """A scheduler that is looked at a second after the last event."""

    def __init__(self, engine_count: int) -> None:
        self.core = Scheduler()
        self.now_s = 0.0
        for number in range(engine_count):
            self.hear(arrive(number), engine_session(number))

    def hear(self, event: Event, source: SessionId = ME) -> None:
        self.now_s += 1.0
        self.core.handle(event, source, self.now_s)

    def look(self) -> Overview:
        self.core.roster.function_of = lambda task: f"f{task.number}"
        return overview(self.core, self.now_s + 1.0, str.upper)


def test_engines_say_what_they_run_and_for_how_long() -> None:
    seen = Seen(2)
    seen.hear(submit(0))
    busy, idle = seen.look().engines
    assert (busy.state, busy.task, busy.function, busy.for_s) == ("busy", "me-0", "f0", 1.0)
    assert (busy.host, busy.pid, busy.placed_count) == ("host", 100, 1)
    assert (idle.state, idle.task, idle.function, idle.for_s) == ("idle", "", "", 0.0)


def test_queues_are_counted_by_what_they_need_and_by_client() -> None:
    seen = Seen(1)
    seen.hear(submit_map(0, 5))
    seen.hear(SubmitTask(TaskId("you-0"), b"f", 0.0), SessionId("you"))  # type: ignore[arg-type]
    options = TaskOptions(labels=["gpu"])
    seen.hear(SubmitTask(TaskId("me-5"), b"f", 0.0, options=options))  # type: ignore[arg-type]
    seen.hear(submit_direct(6, [0]))
    seen.hear(submit(7, after=[6]))
    look = seen.look()
    busy = "engine 0 has been running me-0 for 5.0 s"
    assert look.queues[0] == Queue("", ME, "ME", 4, busy, "f1")
    assert set(look.queues[1:]) == {
        Queue("", SessionId("you"), "YOU", 1, busy, "f0"),
        Queue("has the label 'gpu'", ME, "ME", 1, "no engine has the label 'gpu'", "f5"),
        Queue("was named alone", ME, "ME", 1, busy, "f6"),
    }
    assert look.awaited == "f7 waits for f6 (me-6), which is queued"
    assert (look.ready_count, look.waiting_count) == (7, 1)
    assert look.engines[0].direct_count == 1


def test_tasks_that_more_engines_could_run_are_counted() -> None:
    seen = Seen(0)
    gpu = TaskOptions(labels=["gpu"])
    seen.hear(SubmitTask(TaskId("me-0"), Digest(b"f"), 0.0, options=gpu))
    assert seen.look().balanced_count == 1  # nobody knows how the engines will be
    seen.hear(arrive(0), engine_session(0))
    assert seen.look().balanced_count == 0
    seen.hear(submit_map(1, 100))
    assert seen.look().balanced_count > 90
    seen.hear(submit(101, engines=[0, 1]))
    assert seen.look().balanced_count == seen.look().ready_count - 2


def test_what_ended_is_counted_and_what_failed_is_told() -> None:
    seen = Seen(2)
    for number in range(4):
        seen.hear(submit(number))
    seen.hear(finish(0), engine_session(0))
    error = ErrorInfo("ValueError", "no good")
    failed = TaskFinished(TaskId("me-1"), "error", 0.0, 1.0, error=error)
    seen.hear(failed, engine_session(1))
    seen.hear(CancelTasks(1, [TaskId("me-2")], 0.0))
    seen.hear(lose(1))
    look = seen.look()
    assert look.ended_counts == {"ok": 1, "error": 1, "engine-lost": 1}
    lost, raised = look.failures
    assert (raised.task, raised.engine_id, raised.ago_s) == ("me-1", 1, 3.0)
    assert raised.cause == "ValueError: no good"
    assert lost.task == "me-3"
    assert lost.cause.startswith("EngineError: ")


def test_a_task_that_somebody_gave_up_is_no_error() -> None:
    seen = Seen(0)
    seen.hear(submit(0))
    seen.hear(CancelTasks(1, [TaskId("me-0")], 0.0))
    look = seen.look()
    assert (look.ended_counts, look.failures) == ({"aborted": 1}, [])


def test_a_look_does_as_much_with_many_tasks_as_with_few() -> None:
    """Watchers look every second, and must not slow down those who submit a million tasks."""

    def call_count(scale: int) -> int:
        seen = Seen(2)
        for number in range(scale):
            seen.hear(submit(number))
            seen.hear(submit(scale + number, after=[number]))
            seen.hear(submit_direct(2 * scale + number, [0]))
        calls = 0

        def count(frame: FrameType, event: str, argument: object) -> None:
            nonlocal calls
            # The garbage collector may call functions of others at any time.
            calls += "parallelz" in frame.f_code.co_filename

        sys.setprofile(count)
        try:
            look = seen.look()
        finally:
            sys.setprofile(None)
        assert look.waiting_count == scale
        return calls

    assert call_count(1000) == call_count(2 * BATCHES_NAMED_MAX)
