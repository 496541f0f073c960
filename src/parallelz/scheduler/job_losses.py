"""Recognises and explains the loss of an engine together with its host or batch job."""

from __future__ import annotations

from parallelz.protocol.messages import EngineDied, PeerInfo
from parallelz.safe_strings import counted

CLOCK_MARGIN_S = 5.0  # between our clock and that of a job

_RETRIES = "To run such tasks again on other engines, pass retries=2 to parallelz.map or a view"


def is_host_loss(death: EngineDied) -> bool:
    """Return whether an engine has ended with its host, job or login, and not by a crash.

    Such a loss, like the preemption of a batch job, is not the fault of the running task. So a
    task with `host_retries` can run again without using up an ordinary retry.
    """
    # A batch system sends SIGTERM, or kills the supervisor, too, which reports all crashes.
    return death.is_terminated or death.started_count < 0


def repetition_notice(loss: str) -> str:
    """Return the warning that a cached map runs items again because their host was lost.

    Otherwise the user would not expect an item to start twice without having asked for retries.
    `loss` is the sentence that says which engine was lost, and why.
    """
    return f"the cached map repeats the items that were lost with their host or job: {loss}"


def repetitions_note(count: int) -> str:
    """Return a line for a task's error that says how often it was already repeated."""
    if not count:
        return ""
    return f"\nThe item was already repeated {counted(count, 'time')} for a lost host or job"


def advice_on_job(engine: PeerInfo, death: EngineDied, left_s: float) -> str:
    """Return a line to append to the error if an engine has ended with its host or job.

    `left_s` is the time until the job's limit; it is infinite if that is unknown.
    """
    if not is_host_loss(death):
        return ""
    if not engine.job:
        return f"\n{_RETRIES}"
    if left_s <= CLOCK_MARGIN_S:
        return (
            f"\nIts job has reached its time limit. {_RETRIES}. In launcher_options,"
            " drain_s and walltime should be longer than a task"
        )
    return (
        f"\nIts job may have been preempted or cancelled, or reached its time limit. {_RETRIES}"
    )
