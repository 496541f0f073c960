"""What results do differently if their values have stayed on other hosts."""

from __future__ import annotations

import time

from parallelz.client.results.outcomes import engine_of
from parallelz.client.results.slice_values import SliceValues
from parallelz.client.results.task_group import Numbered, TaskRef
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.pending.held_result import HeldResult
from parallelz.client.wire.pending.submission import Answer, Submission
from parallelz.options.values import size_text
from parallelz.protocol.buffers import size_of
from parallelz.serialize.reducers.arrays import array_type
from parallelz.settings import PAYLOAD_BYTES_MAX
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import PerformanceWarning

HOSTS_COUNT_MAX = 3  # that a text names
STALL_S = 5.0  # a copy stalls while its host is unreachable, or its task waits to run again

# Why a result among the arguments of a call cannot stay on its host.
NO_INPUTS = (
    "only tasks of the same client, without a cache or save_as, can take them from their hosts"
)
IN_CHUNKS = "this process must take their chunks apart; use one task per item"
HALF_READ = "you have begun to iterate over their map; pass items of its split()"
JOINED_HERE = "this process joins them; pass the results of split()"


def held_among(tasks: Numbered) -> list[tuple[Answer, HeldResult]]:
    """Return those results of `tasks` whose values were left on other hosts."""
    answers = (submission.answers[index] for _, (submission, index) in tasks)
    return [(a, a.buffers) for a in answers if a and isinstance(a.buffers, HeldResult)]


def wait_for_copies(
    connection: Connection, tasks: Numbered, timeout_s: float | None, began_s: float
) -> None:
    """Download those results of `tasks` that are still on other hosts, and wait for them.

    Raise TimeoutError if they have not arrived `timeout_s` after the monotonic time `began_s`.
    Without ``keep=True``, programs expect that a result which is ready can be read. So then the
    timeout applies only once no data has arrived for `STALL_S`.
    """
    results = [held for _, held in held_among(tasks)]
    least_s = 0.0 if any(held.is_kept for held in results) else STALL_S
    while True:
        left_s = None
        if timeout_s is not None:
            left_s = max(began_s + timeout_s - time.monotonic(), least_s)
        piece_count = connection.held.piece_count
        if connection.held.wait(results, left_s):
            return
        if not least_s or connection.held.piece_count == piece_count:
            nbytes = size_text(sum(held.nbytes for held in results if not held.is_settled))
            raise TimeoutError(
                f"Result not ready. {nbytes} are still being copied to this process."
            )


def is_kept(submission: Submission) -> bool:
    return submission.options is not None and submission.options.keep


def may_run_elsewhere(connection: Connection) -> bool:
    """Return whether tasks may run on another host than the controller's."""
    hosts = {engine.peer.host_id for engine in connection.ledger.engines.values()}
    return hosts != {connection.info.host_id}


def is_better_as_input(connection: Connection, tasks: Numbered) -> bool:
    """Return whether a new task should get these results from the cluster, not in its call.

    That is better if they are on other hosts. It is also better for large results of a map that
    is still running, because the map would produce more of them faster than this process can
    copy them into new calls.
    """
    return any(
        (connection.held and held_among([(number, place)]))
        or (place[0].pending_count and buffer_bytes(place) > PAYLOAD_BYTES_MAX)
        for number, place in tasks
    )


def buffer_bytes(place: TaskRef) -> int:
    """Return the bytes of large data, such as arrays, in a task's result; 0 until it ends.

    These buffers travel outside the pickle, and count even if they are still on another host.
    """
    answer = place[0].answers[place[1]]
    buffers = () if answer is None else answer.buffers
    return buffers.nbytes if isinstance(buffers, HeldResult) else sum(map(size_of, buffers))


def is_as_sent(values: dict[int, object] | None, slices: SliceValues | None) -> bool:
    """Return whether the results that the program has read must still equal their pickles.

    That is so if all are immutable, such as strings and read-only arrays. `values` has the
    results that were unpickled one by one, and `slices` those that were unpickled in bulk.

    If they are unchanged, a task that takes these results as arguments can get the copies on
    the engines' hosts. Otherwise it must get the program's values, which may have been changed
    in place.
    """
    if slices is not None and slices.has_loaded:
        return False
    return all(map(is_read_only, (values or {}).values()))


def is_read_only(value: object) -> bool:
    """Return whether a value is certainly immutable: bytes, a string or a read-only array."""
    is_array = type(value) is array_type()
    return type(value) in (bytes, str) or (is_array and not value.flags.writeable)  # type: ignore[attr-defined]


def warn_of_download(tasks: Numbered, why: str) -> None:
    """Warn if results with ``keep=True`` must be copied here only to be sent on to tasks."""
    if any(held.is_kept and not held.is_settled for _, held in held_among(tasks)):
        warn_user(
            f"results with keep=True are copied to this process and back, because {why}",
            PerformanceWarning,
        )


def warn_unless_here(connection: Connection, place: TaskRef) -> None:
    """Warn if `imap` has fetched a large result from another host only to pass it to a map.

    The data then crosses the network twice, which ``keep=True`` would avoid.
    """
    answer = place[0].answers[place[1]]
    if answer is None or buffer_bytes(place) <= PAYLOAD_BYTES_MAX:
        return
    engine = engine_of(connection.ledger, answer.engine_id, answer.engine_uuid)
    if engine is not None and engine.peer.host_id != connection.info.host_id:
        warn_user(
            "large results of an imap are copied to this process and back for the next map;"
            " give its view keep=True to leave them on their hosts",
            PerformanceWarning,
        )


def whereabouts(connection: Connection, tasks: Numbered) -> str:
    """Return where results are if they have stayed on other hosts, such as ", 40 MB on n1"."""
    found = held_among(tasks) if connection.held else []
    away = [(answer, held) for answer, held in found if not held.is_settled]
    if not away:
        return ""
    engines = (engine_of(connection.ledger, a.engine_id, a.engine_uuid) for a, _ in away)
    hosts = sorted({engine.peer.host for engine in engines if engine is not None})
    where = ", ".join(hosts) if 0 < len(hosts) <= HOSTS_COUNT_MAX else f"{len(hosts)} hosts"
    return f", {size_text(sum(held.nbytes for _, held in away))} on {where}"
