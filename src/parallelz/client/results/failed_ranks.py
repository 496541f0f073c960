"""Reports the error of an MPI rank while the other ranks may still be waiting for it."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from parallelz.client.results.cancelling import warn_of_old_messages
from parallelz.client.results.deadlines import deadline_of, limit_of, time_left
from parallelz.client.results.task_ends import ReturnWhen, not_ready
from parallelz.client.results.task_group import TaskRef, has_failed, pending_of, was_aborted
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.pending.submission import Submission
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import ClusterWarning

RANKS_WAIT_S = 1.0  # after the error of an MPI rank, for the others to end by themselves

RANKS_NOTE = (
    "Other MPI ranks are still running, and may be waiting for the one that failed. cancel() of"
    " the result or the client ends them, if necessary by restarting all ranks. If they end"
    " by themselves, a later collective call may receive an old message, so restart them."
)


def is_on_ranks(connection: Connection, submission: Submission | None) -> bool:
    """Return whether a submission's tasks were sent to engines that are MPI ranks.

    If one rank fails, the others may wait for it forever. So the caller must report such an
    error without waiting for all tasks. Balanced tasks never count.
    """
    engine_ids = None if submission is None else submission.engine_ids
    first = connection.ledger.engines.get(engine_ids[0]) if engine_ids else None
    return first is not None and bool(first.peer.mpi_program)


def warn_if_uneven(places: Sequence[TaskRef]) -> None:
    """Warn if a finished call has succeeded on some MPI ranks, and failed on others."""
    is_uneven = len({*map(has_failed, places)}) > 1
    if is_uneven and not pending_of(places) and not any(map(was_aborted, places)):
        warn_of_old_messages("the call has failed on only some MPI ranks")


def wait_for_ranks(
    connection: Connection,
    places: Sequence[TaskRef],
    wait: Callable[[ReturnWhen, float | None], bool],
    error_so_far: Callable[[], Exception | None],
    timeout: float | None,
    *,
    raises: bool,
) -> None:
    """Wait for tasks on MPI ranks, but report an error without waiting for all of them.

    The error is raised if `raises` is True, and is a warning otherwise.
    """
    until_s = deadline_of(limit_of(timeout))
    wait("FIRST_EXCEPTION", time_left(until_s))
    left_s = time_left(until_s)
    wait("ALL_COMPLETED", RANKS_WAIT_S if left_s is None else min(left_s, RANKS_WAIT_S))
    error = error_so_far()
    if error is not None and pending_of(places) and not any(map(was_aborted, places)):
        if raises:
            error.add_note(RANKS_NOTE)
            raise error
        warn_user(f"{error}\n{RANKS_NOTE}", ClusterWarning)
    if until_s is not None and not wait("ALL_COMPLETED", time_left(until_s)):
        connection.check_open()
        raise not_ready(len(pending_of(places)), len(places))
