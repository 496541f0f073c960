"""Submits maps with ``save_as=``, and later the items that they still lack.

Each item is a task of its own, whose options tell the controller where to save its end. The
pickled calls are saved, too, so a map can be completed whatever the history has kept.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from parallelz.client import history
from parallelz.client.results.async_result import AsyncResult
from parallelz.client.results.map_results import MapOptions
from parallelz.client.results.saved import SavedHubResult, SavedMapResult, statuses_of, tasks_of
from parallelz.client.results.task_group import Place
from parallelz.client.views.partition import items_named
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.outgoing.definitions import UserFunction
from parallelz.client.wire.outgoing.outbox import with_trace
from parallelz.client.wire.outgoing.slicing import PreparedTask
from parallelz.client.wire.pending.submission import Submission
from parallelz.client.wire.queries import ask_state
from parallelz.errors import ClusterError, NotRecorded, SerializationError
from parallelz.ids import Digest, TaskId, number_of, parse_task_id
from parallelz.protocol.buffers import view_of
from parallelz.protocol.messages import TaskOptions
from parallelz.serialize.functions.definitions import Definition
from parallelz.serialize.payload import Call, Payload
from parallelz.store import saved_maps
from parallelz.store.result_cache import Stored, name_of
from parallelz.store.saved_maps import About, Attempt, SavedMap, key_of
from parallelz.system.gc_pause import collection_paused

# The pickle, with the digest of a call's function, or the name and the parts of a definition.
_decode_call = msgspec.msgpack.Decoder(tuple[bytes, Digest]).decode
_decode_definition = msgspec.msgpack.Decoder(tuple[bytes, str, list[Digest]]).decode


def submit_saved(
    connection: Connection,
    name: str,
    function: UserFunction,
    calls: Iterable[Call],
    options: TaskOptions | None,
    how: MapOptions,
) -> tuple[SavedMapResult, list[Submission]]:
    """Submit a map under a name, all or nothing; return its result and its tasks."""
    saved_maps.check_free(name)
    if connection.definitions.heritage is not None:
        raise ValueError(
            "save_as needs results that other programs can read, and those of forked workers"
            " refer to this one. Use a Cluster, or a Pool with the context 'spawn'"
        )
    if options is not None and options.keep:
        raise ValueError("keep leaves results on other hosts, and save_as needs them here")
    tasks = _prepared(connection, function, list(calls))
    reading = how["ordered"], how["return_exceptions"]
    saved = SavedMap.create(About(name, name_of(function), len(tasks), options, *reading))
    before = connection.submitted_count
    try:
        _check_shared(connection, saved)
        if tasks:
            saved.add_calls(_records_of(tasks))
        submissions = _submit(connection, saved, dict(enumerate(tasks)), options)
    except BaseException as error:
        if connection.submitted_count == before:
            saved_maps.delete_saved(name)
            error.add_note(f"Nothing was submitted or saved as {name!r}.")
        raise
    places: list[Place] = [(submission, 0) for submission in submissions]
    return SavedMapResult(connection, saved, places, fail_fast=how["fail_fast"]), submissions


def _prepared(
    connection: Connection, function: UserFunction, calls: Sequence[Call]
) -> list[PreparedTask]:
    fixed = connection.fixed(function)
    tasks: list[PreparedTask] = []
    with items_named(2, lambda call, _: call), collection_paused():
        try:
            tasks.extend(connection.prepare(fixed, call) for call in calls)
        except SerializationError as error:
            error.call_index = len(tasks)
            raise
    connection.generators.check(fixed.definition.name, calls, function=function)
    return tasks


def _check_shared(connection: Connection, saved: SavedMap) -> None:
    if not ask_state(connection, bool, "can save", folder=str(saved.folder)):
        raise ClusterError(
            f"the controller cannot save results in {saved_maps.root()}. It must run as your"
            " user and see this folder, and only you may have permission to write there. Run"
            " this program on the controller's host, or set IPYTHONDIR to a shared directory"
        )


def _submit(
    connection: Connection,
    saved: SavedMap,
    tasks: dict[int, PreparedTask],
    options: TaskOptions | None,
) -> list[Submission]:
    """Submit a task for each of these items; return when the cluster would not lose them."""
    items, folder, common = list(tasks), str(saved.folder), with_trace(options) or TaskOptions()

    def options_for(task_ids: Sequence[TaskId]) -> list[TaskOptions]:
        if task_ids:  # they are known now, and no task has left
            first = number_of(task_ids[0])
            saved.add_attempt(Attempt(time.time(), connection.session_id, first, items))
        return [msgspec.structs.replace(common, saved=(folder, item)) for item in items]

    with collection_paused():
        submissions = connection.submit_prepared(list(tasks.values()), options_for)
    connection.wait(functools.partial(connection.receipts.covers, connection.submitted_count))
    return submissions


def _records_of(tasks: Sequence[PreparedTask]) -> Iterator[tuple[bytes, Stored]]:
    def record(key: bytes, payload: Payload, *more: object) -> tuple[bytes, Stored]:
        data = msgspec.msgpack.encode((payload.data, *more))
        return key, (data, [*map(view_of, payload.buffers)])

    functions = {task.definition.digest: task.definition for task in tasks}.values()
    for each in {d.digest: d for f in functions for d in (*f.parts, f)}.values():
        parts = [part.digest for part in each.parts]
        yield record(key_of("definition", each.digest), each.payload, each.name, parts)
    for item, task in enumerate(tasks):
        if task.call is None:  # otherwise it needs results of other tasks
            yield record(key_of("call", item), task.payload, task.definition.digest)


def _saved_tasks(saved: SavedMap, items: Iterable[int]) -> dict[int, PreparedTask]:
    def find(*key: object) -> Stored:
        if (found := saved.calls.find([key_of(*key)])[0]) is None:
            raise NotRecorded(
                f"{saved.about.name!r} cannot be completed, because the call of an item is not"
                " saved: it had an AsyncResult as an argument, or its file is incomplete"
            )
        return found

    @functools.cache
    def definition(digest: Digest) -> Definition:
        stored, frames = find("definition", digest)
        data, name, parts = _decode_definition(stored)
        return Definition(digest, name, Payload(data, frames), tuple(map(definition, parts)))

    def task(item: int) -> PreparedTask:
        stored, frames = find("call", item)
        data, digest = _decode_call(stored)
        return PreparedTask(definition(digest), Payload(data, frames), None)

    return {item: task(item) for item in items}


def get_result(connection: Connection, ids: history.ResultIds) -> AsyncResult:
    """Return the result of a saved map, which may still be running, or of any other tasks."""
    if (name := name_in(ids)) is None:
        return history.get_result(connection, ids)
    saved = SavedMap.named(name)
    return SavedHubResult(connection, saved, [(task, 0) for task in tasks_of(saved)])


def name_in(jobs: object) -> str | None:
    """Return the name of the saved map that an argument for tasks stands for, if it does."""
    if isinstance(jobs, SavedMapResult):
        if not jobs._saved.folder.exists():  # the name may be another map's by now
            raise KeyError(f"the map that was saved as {jobs.saved_as!r} has been deleted")
        return jobs.saved_as
    if not isinstance(jobs, str):
        return None
    if not (is_name := saved_maps.exists(jobs)) and not parse_task_id(jobs):
        raise KeyError(
            f"No such message: {jobs}. No map is saved under this name either;"
            " `ipclusterz results` lists the names"
        )
    return jobs if is_name else None


def complete(connection: Connection, name: str) -> SavedMapResult:
    """Submit the items of a saved map that have no result and are not being computed."""
    saved = SavedMap.named(name)
    tasks, results = tasks_of(saved), saved.results
    statuses = statuses_of(connection, tasks)
    results.shelf.refresh()

    def is_saved(item: int) -> bool:
        ended = results.find(item, None)
        return ended is not None and results.frames_of(ended) is not None

    items = [
        task.item
        for task in tasks
        if statuses.get(task.recorded_id) != "pending" and not is_saved(task.item)
    ]
    places: list[Place] = [(task, 0) for task in tasks]
    if items:
        _check_shared(connection, saved)
        options = saved.about.options
        if options and connection.ledger.engines.keys().isdisjoint(options.engine_ids or ()):
            options = msgspec.structs.replace(options, engine_ids=None)  # they have all left
        submissions = _submit(connection, saved, _saved_tasks(saved, items), options)
        for item, submission in zip(items, submissions, strict=True):
            places[item] = (submission, 0)
    return SavedHubResult(connection, saved, places)
