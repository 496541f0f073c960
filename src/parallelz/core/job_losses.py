"""Explains the loss of an engine whose batch job has ended."""

from __future__ import annotations

from parallelz.protocol.messages import EngineDied, PeerInfo

CLOCK_MARGIN_S = 5.0  # between our clock and that of a job

_RETRIES = "To run such tasks again in the next job, pass retries=2 to parallelz.map or a view"


def advice_on_job(engine: PeerInfo, death: EngineDied, left_s: float) -> str:
    """Return a line to append to the error if an engine seems to have ended with its job.

    `left_s` is the time until the job's limit; it is infinite if that is unknown.
    """
    # A batch system sends SIGTERM, or kills the supervisor, too.
    lacks_supervisor = death.started_count < 0
    if not engine.job or not (death.is_terminated or lacks_supervisor):
        return ""
    if left_s <= CLOCK_MARGIN_S:
        return (
            f"\nIts job has reached its time limit. {_RETRIES}. In launcher_options,"
            " drain_s and walltime should be longer than a task"
        )
    return (
        f"\nIts job may have been preempted or cancelled, or reached its time limit. {_RETRIES}"
    )
