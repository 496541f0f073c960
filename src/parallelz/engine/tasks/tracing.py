"""Records spans of OpenTelemetry for tasks whose callers have one."""

from __future__ import annotations

from collections.abc import Callable

from parallelz.engine.tasks.workqueue import QueuedTask
from parallelz.ids import TaskId, task_id_of
from parallelz.protocol.messages import TRACE_TAG, TraceTasks
from parallelz.structures.lru import LRU

FLUSH_TIMEOUT_MS = 1000
EXPECTED_COUNT_MAX = 10_000  # some tasks run elsewhere after all


class Tracing:
    """Knows which of the next tasks belong to an OpenTelemetry trace, and records their spans.

    Attributes
    ----------
    expected
        These tasks, with the span of their caller. Usually there are none.
    """

    def __init__(self) -> None:
        self.expected: LRU[TaskId, TraceTasks] = LRU(EXPECTED_COUNT_MAX)
        self._is_used = False

    def expect(self, message: TraceTasks) -> None:
        """Record that these tasks belong to a trace, with the caller's span as their parent."""
        end = message.first_number + message.count
        for number in range(message.first_number, end):
            self.expected.put(task_id_of(message.session_id, number), message)

    def call[T](self, task: QueuedTask, function: Callable[[QueuedTask], T]) -> T:
        """Return ``function(task)``, inside an OpenTelemetry span if the task is traced."""
        message = self.expected.pop(task.task_id, None)
        if message is None:
            return function(task)
        try:
            from opentelemetry.trace import get_tracer
            from opentelemetry.trace.propagation.tracecontext import (
                TraceContextTextMapPropagator,
            )
        except ImportError:  # only the client has it
            return function(task)
        self._is_used = True
        caller = TraceContextTextMapPropagator().extract({TRACE_TAG: message.parent})
        tracer, facts = get_tracer("parallelz"), {"parallelz.task": task.task_id}
        name = task.function.name if task.function else "?"
        submitted_ns = round(message.submitted_s * 1e9)
        tracer.start_span(
            f"{name} waits for an engine", caller, attributes=facts, start_time=submitted_ns
        ).end()
        with tracer.start_as_current_span(name, caller, attributes=facts):
            return function(task)

    def close(self) -> None:
        """Send the last spans, because the process ends without calling Python's exit hooks."""
        if self._is_used:
            from opentelemetry.trace import get_tracer_provider

            flush = getattr(get_tracer_provider(), "force_flush", None)  # only of the SDK
            if flush is not None:
                flush(FLUSH_TIMEOUT_MS)
