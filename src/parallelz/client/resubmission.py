"""Submits recorded tasks again.

The history contains everything that a task needs: its pickled arguments, the definition of its
function and its options. So a client can run the task again even if it does not have the
function. Neither the function nor its arguments are unpickled here.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import batched

import msgspec

from parallelz.client.engines import check_present
from parallelz.client.results.async_result import AsyncResult
from parallelz.client.results.recorded import look_up, options_from, recorded_tasks
from parallelz.client.tasks import Jobs, ids_of, is_one
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.outgoing.arguments import OpenCall
from parallelz.client.wire.outgoing.outbox import with_items
from parallelz.client.wire.outgoing.slicing import PreparedTask
from parallelz.client.wire.pending.submission import Hold
from parallelz.client.wire.queries import IDS_COUNT_MAX, Record, ask_recorder, records_of
from parallelz.errors import NotRecorded
from parallelz.ids import Digest, EngineId, TaskId
from parallelz.serialize.functions.definitions import Definition
from parallelz.serialize.payload import Payload
from parallelz.serialize.stored.calls import steps_of_others
from parallelz.store.restored import (
    MISSING,
    PAGE_BYTES_MAX,
    REFUSAL,
    RestoredFunction,
    frames_in,
)
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import CorrectnessWarning

FUNCTIONS_COUNT_MAX = 100  # ids per request

TASK_KEYS = (
    "queue",
    "name",
    "digest",
    "options",
    "label",
    "tags",
    "engine_id",
    "payload_bytes",
)
PAYLOAD_KEYS = ("payload", "payload_frames")


def resubmit(connection: Connection, jobs: Jobs) -> AsyncResult:
    """Run tasks from the history again as new tasks, and return their `AsyncResult`.

    `jobs` names the tasks; None means the latest one. If a function or its arguments cannot be
    found, raise `NotRecorded` and submit none of the tasks.
    """
    chosen = -1 if jobs is None else jobs
    task_ids = ids_of(connection, chosen)
    records = records_of(connection, task_ids, TASK_KEYS)
    definitions = _definitions_of(connection, records)
    options = [options_from(records[task_id]) for task_id in task_ids]
    options = [each and with_items(each, None) for each in options]  # they are in no map now
    engine_ids = [_engines_of(connection, task_id, records[task_id]) for task_id in task_ids]
    holds = _inputs_of(connection, {i for each in options if each for i in each.inputs})
    payloads = _payloads_of(connection, records)
    _warn_of_earlier_setup(connection, definitions.values())
    tasks = []
    for task_id, own in zip(task_ids, options, strict=True):
        call = None
        if own and own.inputs:
            call = OpenCall(connection.ledger)
            call.inputs += own.inputs
            call.holds += (holds[i] for i in own.inputs if i in holds)
        definition = connection.initializers.wrap(definitions[records[task_id]["digest"]])
        tasks.append(PreparedTask(definition, payloads[task_id], call))
    submissions = connection.submit_prepared(tasks, lambda _: options, engine_ids)
    for submission in submissions:
        submission.is_stored = True
    places = [(submission, 0) for submission in submissions]
    return AsyncResult(connection, places, "resubmit", is_single=is_one(chosen, task_ids))


def _warn_of_earlier_setup(connection: Connection, definitions: Iterable[Definition]) -> None:
    titles = {k for each in definitions for k in steps_of_others(each, connection.session_id)}
    if titles:
        warn_user(
            "resubmit: these tasks keep what an earlier client has set with"
            f" {' and '.join(sorted(titles))}. To use your present values instead, call their"
            " function again",
            CorrectnessWarning,
        )


def _definitions_of(
    connection: Connection, records: dict[TaskId, Record]
) -> dict[Digest, Definition]:
    digests: dict[Digest, TaskId] = {}
    for task_id, record in records.items():
        if REFUSAL in record:
            raise NotRecorded(f"{task_id} cannot be submitted again: {record[REFUSAL]}")
        if record["digest"] is None:
            raise NotRecorded(
                f"{task_id} cannot be submitted again: its function and arguments are not in"
                " the history, or no longer; call its function again instead"
            )
        digests.setdefault(record["digest"], task_id)
    found: dict[Digest, Definition] = {}
    for some in batched(digests, FUNCTIONS_COUNT_MAX):
        what = {"digests": some}
        functions = ask_recorder(connection, "functions", what, list[RestoredFunction])
        for digest, name, data, frames in map(msgspec.structs.astuple, functions):
            found[digest] = Definition(digest, name, Payload(data, tuple(frames)))
    for digest, task_id in digests.items():
        if digest in found:
            continue
        # The history keeps no function with large data, but its own client may still have it.
        if (kept := connection.definitions.kept.get(digest)) is None:
            raise NotRecorded(
                f"{task_id} cannot be submitted again: its function"
                f" {records[task_id]['name']!r} is not in the history. That keeps a function"
                " only up to 1 MiB, together with its global variables, the data that items"
                " share, and all that your program has changed in its modules, even if no task"
                " reads it. Call the function again instead; a map with save_as has no limit"
            )
        found[digest] = kept[0]
    return found


def _engines_of(
    connection: Connection, task_id: TaskId, record: Record
) -> list[EngineId] | None:
    if record["queue"] != "direct":
        return None
    if (engine_id := record["engine_id"]) is None:
        raise NotRecorded(
            f"{task_id} cannot be submitted again: it was a direct call that never ran, so its"
            " engine is not recorded; call its function again instead"
        )
    return check_present(connection, [engine_id])


def _payloads_of(
    connection: Connection, records: dict[TaskId, Record]
) -> dict[TaskId, Payload]:
    payloads: dict[TaskId, Payload] = {}
    for some in _pages(records):
        for task_id, record in records_of(connection, some, PAYLOAD_KEYS).items():
            data, frames = record["payload"] or b"", record["payload_frames"]
            if MISSING in record:
                raise NotRecorded(f"{task_id} cannot be submitted again: {record[MISSING]}")
            if not data and not frames:
                size = records[task_id]["payload_bytes"] or 0
                raise NotRecorded(
                    f"{task_id} cannot be submitted again: its arguments, of {size:,} bytes,"
                    " were too large to be recorded, alone or with the other items of its map;"
                    " call its function again instead"
                )
            payloads[task_id] = Payload(data, tuple(frames_in(frames)))
    return payloads


def _pages(records: dict[TaskId, Record]) -> Iterator[list[TaskId]]:
    """Yield task ids in groups whose pickled arguments fit into one reply of the history."""
    page: list[TaskId] = []
    nbytes = 0
    for task_id, record in records.items():
        size = record["payload_bytes"] or 0
        if page and (nbytes + size > PAGE_BYTES_MAX or len(page) == IDS_COUNT_MAX):
            yield page
            page, nbytes = [], 0
        page.append(task_id)
        nbytes += size
    if page:
        yield page


def _inputs_of(connection: Connection, task_ids: set[TaskId]) -> dict[TaskId, Hold]:
    """Return the results of these tasks, which resubmitted tasks take as arguments.

    The controller gets them from this client, which fetches them from the history if necessary.
    Results of unfinished tasks reach the controller directly.
    """
    ledger = connection.ledger
    held = {each: Hold(*place) for each in task_ids if (place := ledger.find(each))}
    missing = sorted(task_ids - held.keys())
    for some in batched(missing, IDS_COUNT_MAX):
        tasks = recorded_tasks(connection, some)
        look_up(connection, tasks)
        for task_id, task in zip(some, tasks, strict=True):
            answer = task.answers[0]
            if answer is None:
                continue
            if answer.status != "ok":
                reason = answer.error
                raise NotRecorded(
                    f"a task cannot be submitted again: it needs the result of {task_id}, which"
                    f" has none: {reason.evalue if reason else ''}"
                )
            ledger.borrow(task)
            held[task_id] = Hold(task, 0)
    return held
