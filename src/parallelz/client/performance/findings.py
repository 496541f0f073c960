"""Says in words why a run took as long as it did."""

from __future__ import annotations

from collections.abc import Iterator

from parallelz.client.performance.past_run import PastRun, PastTask
from parallelz.protocol.safe_strings import runtime_text, span_text
from parallelz.protocol.states import is_failure

SHORT_S = 0.01  # tasks that are shorter on average cost more to send than to run
BUSY_MIN = 0.7  # with less, the engines are not the bottleneck
TAIL_MIN = 0.2  # of the whole time, in which most engines had nothing left to do
SENDING_MIN = 0.2  # of the running time


def busy_share(run: PastRun) -> float:
    """Return which share of their time in the cluster the engines ran tasks."""
    whole_s = sum(each.within_s(run.start_s, run.end_s) for each in run.engines.values())
    return min(sum(task.ran_s for task in run.tasks) / whole_s, 1.0) if whole_s else 0.0


def findings(run: PastRun) -> Iterator[str]:
    """Yield a sentence for each thing that made the run longer than necessary."""
    if not run.tasks:
        return
    span_s, run_s = run.end_s - run.start_s, sum(task.ran_s for task in run.tasks)
    mean_s = run_s / len(run.tasks)
    is_busy = busy_share(run) >= BUSY_MIN
    if mean_s < SHORT_S and not is_busy:
        yield (
            f"The tasks are short: {runtime_text(mean_s)} on average. A map with chunksize=100"
            " sends 100 calls as one task."
        )
    free_s, last = _tail(run)
    if run.end_s - free_s > TAIL_MIN * span_s:
        advice = "Divide it" if last.needs else "Submit such tasks first, or divide them"
        yield (
            f"In the last {span_text(run.end_s - free_s)}, half of the engines had nothing left"
            f" to do. The last task, {last.label or last.function} ({last.id}), ran for"
            f" {span_text(last.ran_s)}. {advice}."
        )
    sending_s = sum(
        task.arrived_s - task.submitted_s + task.received_s - task.completed_s
        for task in run.tasks
        if task.argument_bytes + task.result_bytes > 2**20
    )
    if sending_s > SENDING_MIN * run_s:
        yield (
            "Sending large arguments and results took long compared with running the tasks."
            " Keep large data on the engines, or let the tasks read and write files."
        )
    failed_s = sum(task.ran_s for task in run.tasks if is_failure(task.status))
    if failed_s > TAIL_MIN * run_s:
        yield f"{failed_s / run_s:.0%} of the time went into tasks that failed."


def _tail(run: PastRun) -> tuple[float, PastTask]:
    """Return when half of the engines had ended their last task, and the last task of all."""
    last: dict[object, float] = {}
    for task in run.tasks:
        last[task.engine] = max(last.get(task.engine, 0.0), task.completed_s)
    latest = max(run.tasks, key=lambda task: task.completed_s)
    # An engine that has left is not waiting for work.
    ends_s = sorted(
        last[e] for e, present in run.engines.items() if present.left_s >= run.end_s
    )
    return ends_s[(len(ends_s) - 1) // 2] if len(ends_s) > 1 else run.end_s, latest
