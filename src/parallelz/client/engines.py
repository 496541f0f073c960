"""Functions behind the methods of `Client` that select, await and control engines."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, SupportsIndex, cast

import msgspec

from parallelz.client.last_tasks import CLUSTER_STOPPED, warn_of_unfinished
from parallelz.client.results.deadlines import deadline_of, time_left
from parallelz.client.results.task_ends import settle
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.queries import NO_STORE, find_records
from parallelz.errors import ClusterError, EngineError, NoEnginesRegistered, RemoteError
from parallelz.ids import EngineId, SessionId
from parallelz.ipython_shell import is_notebook
from parallelz.options.values import integer_of, signal_name
from parallelz.protocol.answers import QueueStatus
from parallelz.protocol.messages import (
    AskQueues,
    InterruptEngines,
    Message,
    ShutdownEngines,
    SignalEngines,
)

SomeTargets = SupportsIndex | str | slice | Sequence[SupportsIndex]
Targets = SomeTargets | None

NAMED_COUNT_MAX = 8  # engines in an error

BAR_DELAY_S = 0.5
"""A notebook shows a progress bar for engines only after this time."""

# Polling, because no message reports engines that ended before they joined.
END_CHECK_PERIOD_S = 0.2

# -- which engines ------------------------------------------------------------------------


def is_all(targets: Targets) -> bool:
    """Return whether `targets` is None or "all", rather than a choice of engines."""
    return targets is None or (isinstance(targets, str) and targets.lower() == "all")


def present_ids(connection: Connection) -> list[int]:
    """Return the sorted ids of the engines that are in the cluster now.

    Slices and negative numbers in `targets` refer to this order.
    """
    connection.check_open()
    return [int(engine_id) for engine_id in connection.ledger.engines]


def resolve(connection: Connection, targets: Targets) -> int | list[int]:
    """Convert targets to the id of one present engine or to a list of ids.

    Parameters
    ----------
    targets
        An id, where a negative number counts from the end of the list of ids; a slice of that
        list; or a sequence of such ids. None or ``"all"``: all engines.

    Raises
    ------
    IndexError
        If there is no such engine.
    NoEnginesRegistered
        If there are no engines at all.
    TypeError
        If `targets` is anything else.
    """
    ids = present_ids(connection)
    if is_all(targets):
        targets = slice(None)
    elif isinstance(targets, str):
        raise TypeError(f"{targets!r} not valid str target, must be 'all'")
    if not ids:
        raise _no_engines(connection)
    if isinstance(targets, slice):
        return ids[targets]
    if integer_of(targets) is None and isinstance(targets, Iterable):
        return [_engine_id(connection, target, ids) for target in targets]
    return _engine_id(connection, targets, ids)


def _engine_id(connection: Connection, target: object, ids: list[int]) -> int:
    number = integer_of(target)
    if number is None:
        raise TypeError(
            f"targets must be an engine id, a slice, a list of ids or 'all', not {target!r}"
        )
    if number < 0 and -number <= len(ids):
        return ids[number]
    if number not in ids:
        raise IndexError(f"No such engine: {number}. {_present_text(connection)}")
    return number


def _present_text(connection: Connection) -> str:
    """Return a sentence that lists the ids of the present engines, for an error message.

    MPI engines are listed with their ranks, because they get new ids when they restart.
    """
    names = [
        f"{engine_id} (rank {each.peer.mpi_rank})" if each.peer.mpi_program else f"{engine_id}"
        for engine_id, each in connection.ledger.engines.items()
    ]
    if len(names) > NAMED_COUNT_MAX:
        names[NAMED_COUNT_MAX - 2 : -1] = ["..."]
    return f"The present ids are {', '.join(names)}"


def _no_engines(connection: Connection) -> NoEnginesRegistered:
    """Return the error to raise when a call needs engines and the cluster has none."""
    past = [*connection.ledger.past_engines.values()]
    if not (past and past[-1].peer.mpi_program):
        return NoEnginesRegistered()
    size = past[-1].peer.mpi_size
    text = "This operation requires engines, but the MPI ranks have ended."
    if not connection.why_no_engines():
        text += " After a crash or cancel(), they usually restart by themselves within seconds."
    return NoEnginesRegistered(
        f"{text} To start new ones, call rc.cluster.restart_engines_sync(). If a command has"
        f" started the cluster, run `ipclusterz engines --engines=mpi -n {size}`"
        " with its profile."
    )


def resolve_to_list(connection: Connection, targets: Targets) -> list[EngineId]:
    resolved = resolve(connection, targets)
    chosen = [resolved] if isinstance(resolved, int) else resolved
    return [EngineId(engine_id) for engine_id in chosen]


def listed(connection: Connection, targets: int | str | Sequence[int] | None) -> list[EngineId]:
    """Return a view's `targets` as a list of engine ids, without checking that they exist.

    None and "all" give the engines that are present now.
    """
    if targets is None or isinstance(targets, str):
        return list(connection.ledger.engines)
    return [EngineId(targets)] if isinstance(targets, int) else [*map(EngineId, targets)]


def check_present(
    connection: Connection, targets: int | str | Sequence[int] | None
) -> list[EngineId]:
    """Return the ids of the engines that `targets` names, and check that all are present.

    Raises
    ------
    NoEnginesRegistered
        If there are no engines at all.
    EngineError
        If one of them has left. The message says why.
    """
    engines, chosen = connection.ledger.engines, listed(connection, targets)
    for engine_id in () if targets is None or isinstance(targets, str) else chosen:
        if engine_id not in engines:
            cause = connection.ledger.causes.get(engine_id, "no engine has this id")
            error = EngineError(f"engine {engine_id} is gone: {cause}")
            if engines:
                error.add_note(f"{_present_text(connection)}. To use them, make a new view.")
            raise error
    if not chosen:
        raise _no_engines(connection)
    return chosen


def present_or_past(
    connection: Connection, targets: SomeTargets
) -> list[tuple[EngineId, SessionId]]:
    """Return the id and the session id of each engine that `targets` names.

    Unlike in `resolve`, an id may belong to an engine that has left, so that a user can still
    purge the tasks of that engine. The session id is the unique name under which the history
    records an engine.
    """
    ledger = connection.ledger
    known = {**ledger.past_engines, **ledger.engines}
    chosen: list[EngineId] = []
    is_one = isinstance(targets, slice | str) or integer_of(targets) is not None
    for target in [targets] if is_one else cast("Iterable[SomeTargets]", targets):
        number = integer_of(target)
        chosen += [EngineId(number)] if number in known else resolve_to_list(connection, target)
    return [(engine_id, known[engine_id].session_id) for engine_id in chosen]


# -- waiting until they are there ---------------------------------------------------------


def wait_until_there(
    connection: Connection,
    n: int,
    timeout_s: float | None,
    *,
    interactive: bool | None,
    check: Callable[[], None] = lambda: None,
) -> None:
    """Wait until there are `n` engines; raise TimeoutError after `timeout_s`.

    `interactive` says whether to show a progress bar. If it is None, a notebook shows one after
    a moment. `check` is called now and then, and may end the wait with an exception.
    """
    if interactive is None:
        moment_s = BAR_DELAY_S if timeout_s is None else min(timeout_s, BAR_DELAY_S)
        interactive = is_notebook() and not _has_count(connection, n, moment_s, check)
    left_s = timeout_s
    if interactive:
        _show_arrivals(connection, n, timeout_s, check)
        left_s = None if timeout_s is None else 0.0
    if not _has_count(connection, n, left_s, check):
        raise TimeoutError(
            f"{n} engines not ready in {timeout_s:g} seconds."
            f" Currently ready: {len(connection.ledger.engines)}"
        )


def _has_count(
    connection: Connection, n: int, timeout_s: float | None, check: Callable[[], None]
) -> bool:
    ledger = connection.ledger
    until_s = math.inf if timeout_s is None else time.monotonic() + timeout_s
    while True:
        left_s = until_s - time.monotonic()
        pause_s = max(min(left_s, END_CHECK_PERIOD_S), 0.0)
        if connection.wait(lambda: len(ledger.engines) >= n, pause_s):
            return True
        if cause := connection.why_no_engines():
            raise ClusterError(cause)
        check()
        if left_s <= END_CHECK_PERIOD_S:
            return False


def _show_arrivals(
    connection: Connection, n: int, timeout_s: float | None, check: Callable[[], None]
) -> None:
    until_s = deadline_of(timeout_s)
    from parallelz.display.progress import Bar  # may take longer than the timeout

    with Bar(n, "engine", done=min(len(connection.ledger.engines), n)) as bar:
        while bar.done < n and (left_s := time_left(until_s)) != 0:
            _has_count(connection, bar.done + 1, left_s, check)
            bar.done = min(len(connection.ledger.engines), n)
            bar.show()


def future_of_arrival(wait: Callable[[], None]) -> Future[None]:
    """Call `wait` in a thread, so the program can go on while engines start."""
    future: Future[None] = Future()
    future.set_running_or_notify_cancel()
    run = partial(settle, future, wait)
    # A daemon, so that this thread does not keep the process alive.
    threading.Thread(target=run, name="parallelz-engines", daemon=True).start()
    return future


# -- control, which passes all queues -----------------------------------------------------


def order(
    connection: Connection,
    kind: Callable[..., Message],
    targets: Targets,
    *,
    waits: bool = True,
) -> None:
    """Send a control message, such as `InterruptEngines`, to the engines in `targets`.

    It overtakes the tasks that are queued there. With `waits`, return only after the engines
    have received it.
    """
    engine_ids = resolve_to_list(connection, targets)
    send = connection.answer_to if waits else partial(connection.ask, is_read=False)
    send(lambda number: kind(number, engine_ids))


def shutdown(
    connection: Connection, targets: Targets, *, restart: bool, hub: bool, waits: bool
) -> None:
    """Shut engines down, even if they are running tasks.

    With `restart`, new engines replace them. With `hub`, the whole cluster stops, and the
    client closes. `waits` is the argument `block` of `Client.shutdown`.
    """
    if hub or (isinstance(targets, str) and not present_ids(connection)):
        engine_ids = [EngineId(engine_id) for engine_id in present_ids(connection)]
    else:
        engine_ids = resolve_to_list(connection, targets)
    try:
        if hub:
            connection.close_actors()
            connection.held.finish()
            warn_of_unfinished([connection])
    finally:  # even if warnings are errors
        connection.check_open()
        try:
            connection.answer_to(
                lambda number: ShutdownEngines(number, engine_ids, hub, restart, waits)
            )
        except ClusterError:
            # The controller's goodbye on one link can overtake its answer on the other.
            if not (hub and connection.ledger.has_goodbye):
                raise
        if hub:
            connection.close(CLUSTER_STOPPED)


# -- their queues -------------------------------------------------------------------------


def queue_status(
    connection: Connection, targets: Targets, *, verbose: bool
) -> dict[object, object]:
    """Return the counts of each engine's queued and completed tasks; with `verbose`, their ids.

    This implements `Client.queue_status`, which describes the dictionary.
    """
    engine_ids = resolve_to_list(connection, targets) if present_ids(connection) else []
    status = connection.answer_to(lambda n: AskQueues(n, engine_ids, verbose), QueueStatus)
    queues: dict[int, dict[Any, Any]] = {
        int(engine_id): msgspec.structs.asdict(queue)
        for engine_id, queue in sorted(status.engines.items())
    }
    if verbose:
        _name_completed(connection, queues)
    if integer_of(targets) is not None:
        return queues[int(engine_ids[0])]
    return dict[object, object](queues.items()) | {"unassigned": status.unassigned}


def _name_completed(connection: Connection, queues: Mapping[int, dict[Any, Any]]) -> None:
    """Replace each engine's count of completed tasks by a list of their ids, in place.

    The ids come from the history, so the counts stay if the cluster has none.
    """
    engines = connection.ledger.engines
    by_uuid = {e.session_id: queues[n] for n, e in engines.items() if n in queues}
    query = {"engine_uuid": {"$in": list(by_uuid)}, "status": {"$ne": "pending"}}
    try:
        records = find_records(connection, query, ["msg_id", "engine_uuid"])
    except RemoteError as error:
        if error.ename != NO_STORE:
            raise
        return
    for queue in by_uuid.values():
        queue["completed"] = []
    for record in records:
        by_uuid[record["engine_uuid"]]["completed"].append(record["msg_id"])


def checked_positions(key: SupportsIndex | slice | Sequence[SupportsIndex]) -> Targets:
    is_index = hasattr(key, "__index__") or isinstance(key, slice | list | tuple | range)
    if not is_index or isinstance(key, bool):
        raise TypeError(f"key by int/slice/list/tuple/range only, not {type(key)}")
    return key


def send_signal(
    connection: Connection, sig: SupportsIndex | str, targets: Targets, *, waits: bool
) -> None:
    """Send the signal `sig`, given by number or name, to the engines in `targets`."""
    name = signal_name(sig)
    kind = InterruptEngines if name == "SIGINT" else partial(SignalEngines, signal=name)
    order(connection, kind, targets, waits=waits)
