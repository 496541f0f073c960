"""Submits maps with ``save_as=``, and finds them by their names.

Each item is a task of its own, whose options tell the controller where to save its end. The
pickled calls are saved, too, so `client.saved.completion` needs nothing from the history.
"""

from __future__ import annotations

import contextlib
import functools
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import msgspec

from parallelz.cache.storage import shelf_name
from parallelz.client import history
from parallelz.client.results.async_result import AsyncResult
from parallelz.client.results.map_results import MapOptions
from parallelz.client.results.task_group import TaskRef
from parallelz.client.saved import provenance
from parallelz.client.saved.calls import records_of
from parallelz.client.saved.hosts import Ask, ask_here, message_for, own_home, through
from parallelz.client.saved.reading import SavedHubResult, SavedMapResult, tasks_of
from parallelz.client.saved.saved_map import SavedMap
from parallelz.client.wire.connection import Connection, Request
from parallelz.client.wire.outgoing.definitions import Fixed, Function, original_of
from parallelz.client.wire.outgoing.outbox import with_trace
from parallelz.client.wire.outgoing.slicing import PreparedTask
from parallelz.client.wire.pending.submission import Submission
from parallelz.errors import ClientClosed, ClusterError, SerializationError
from parallelz.ids import TaskId, number_of, parse_task_id
from parallelz.items.partition import items_named
from parallelz.protocol.messages import TaskOptions
from parallelz.serialize.functions.whole_script import without_script
from parallelz.serialize.payload import Call
from parallelz.store import saved_maps
from parallelz.store.saved_maps import About, Attempt
from parallelz.store.saved_requests import CheckFree, Create, Delete, Publish, Write
from parallelz.system.files.privacy import make_private_dir
from parallelz.system.memory.gc_pause import collection_paused
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import ClusterWarning

WITHDRAWAL_S = 2.0  # after Ctrl-C, the controller may be out of reach


def submit_saved(
    connection: Connection,
    name: str,
    function: Function,
    calls: Iterable[Call],
    options: TaskOptions | None,
    how: MapOptions,
) -> tuple[SavedMapResult, list[Submission]]:
    """Submit a map with ``save_as=name``, whose calls and results are kept on disk.

    The calls are saved first, so that a later program can complete the map. If an error occurs
    before the tasks are submitted, the name is freed again.
    """
    saved_maps.check_name(name)
    with contextlib.suppress(OSError):  # so that the controller can tell whether it is shared
        make_private_dir(saved_maps.root(), parents=True, exist_ok=True)
    ask, home = through(connection), own_home()
    ask(CheckFree(home, name))
    check_readable(connection)
    if options is not None and options.keep:
        raise ValueError("keep leaves results on other hosts, and save_as needs them here")
    calls = list(calls)  # first, because a generator may change the function's variables
    tasks = prepared(connection, connection.fixed(function), calls)
    given = without_script(original_of(function))
    reading = how["ordered"], how["return_exceptions"]
    about = About(name, shelf_name(given), len(tasks), options, *reading)
    before = None
    try:
        draft = _created(ask, Create(home, about))
        if tasks:
            draft.add_calls([*records_of(tasks), provenance.record_of(connection, given)])
        saved = _created(ask, Publish(home, about))  # from here on, `resubmit` can complete it
        before = connection.submitted_count
        submissions = submit(connection, saved, dict(enumerate(tasks)), options)
    except BaseException as error:
        if before in (None, connection.submitted_count):
            _withdraw(connection, Delete(home, saved_maps.digest_of_name(name), about.id))
            error.add_note(f"Nothing was submitted or saved as {name!r}.")
        raise
    places: list[TaskRef] = [(submission, 0) for submission in submissions]
    return SavedMapResult(connection, saved, places, fail_fast=how["fail_fast"]), submissions


def _created(ask: Ask, request: Create | Publish) -> SavedMap:
    try:
        return SavedMap(ask, ask(request), request.about)
    except PermissionError as error:
        raise ClusterError(f"the controller cannot save results: {error}") from None


def _withdraw(connection: Connection, request: Delete) -> None:
    """Ask the controller to delete a saved map whose submission has failed.

    Otherwise its name would stay taken, and the user could not try again with the same
    ``save_as``. This waits only briefly; a controller that is out of reach gets the request
    when it is back.
    """
    with contextlib.suppress(ClientClosed, ClusterError):
        connection.wait(connection.ask(message_for(request)).is_answered, WITHDRAWAL_S)


def prepared(connection: Connection, fixed: Fixed, calls: Sequence[Call]) -> list[PreparedTask]:
    """Pickle each call of a map with ``save_as=`` separately, so that any can be run again."""
    tasks: list[PreparedTask] = []
    with items_named(2, lambda call, _: call), collection_paused():
        try:
            tasks.extend(connection.prepare(fixed, call) for call in calls)
        except SerializationError as error:
            error.call_index = len(tasks)
            raise
    connection.linter.check_calls(fixed.definition.name, calls, function=fixed.function)
    return tasks


def check_readable(connection: Connection) -> None:
    """Raise ValueError if the workers are forks of this program, which rules out ``save_as``.

    Their pickled results may refer to objects that they have inherited from this process, so no
    other program could load them.
    """
    if connection.definitions.heritage is not None:
        raise ValueError(
            "save_as needs results that other programs can read, and those of forked workers"
            " refer to this one. Use a Cluster, or a Pool with the context 'spawn'"
        )


def check_served(saved: SavedMap) -> None:
    """Raise ClusterError if a saved map's files are only on the client's computer.

    The controller writes the results of such a map, so it cannot complete one whose files it
    cannot reach.
    """
    if saved.ask is ask_here:
        raise ClusterError(
            f"the controller cannot save results of {saved.about.name!r}, because only this"
            f" computer has that map. Use a cluster here, or copy {Path(saved.folder).parent}"
            f" into {saved_maps.root().name} in IPython's directory on the controller's host"
        )


def submit(
    connection: Connection,
    saved: SavedMap,
    tasks: dict[int, PreparedTask],
    options: TaskOptions | None,
) -> list[Submission]:
    """Submit tasks for the items of a saved map; `tasks` has them by the items' indices.

    Return only when the controller has confirmed the tasks, and their ids are saved with the
    map.
    """
    items, folder, common = list(tasks), saved.folder, with_trace(options) or TaskOptions()
    sent: list[tuple[Write, Request]] = []

    def options_for(task_ids: Sequence[TaskId]) -> list[TaskOptions]:
        if task_ids:  # they are known now, and no task has left
            first = number_of(task_ids[0])
            write = saved.request_to_add(
                Attempt(time.time(), connection.session_id, first, items)
            )
            sent.append((write, connection.ask_ahead(message_for(write))))
        return [msgspec.structs.replace(common, saved=(folder, item)) for item in items]

    with collection_paused():
        submissions = connection.submit_prepared(list(tasks.values()), options_for)
    connection.wait(functools.partial(connection.receipts.covers, connection.submitted_count))
    for write, asked in sent:
        connection.wait(asked.is_answered)
        try:
            write.answer_in(asked.take(msgspec.Raw))
        except OSError as error:
            warn_user(
                f"the tasks of {saved.about.name!r} run, but their ids cannot be saved, so"
                f" get_result and resubmit regard unfinished items as lost: {error}",
                ClusterWarning,
            )
    return submissions


def get_result(connection: Connection, ids: history.ResultIds) -> AsyncResult:
    """Return a result object for earlier tasks or a saved map, for `Client.get_result`."""
    if (saved := map_in(connection, ids)) is None:
        return history.get_result(connection, ids)
    return SavedHubResult(connection, saved, [(task, 0) for task in tasks_of(saved)])


def map_in(connection: Connection, jobs: object) -> SavedMap | None:
    """Return the saved map that `jobs` names, or None if `jobs` refers to ordinary tasks.

    A saved map is given by its name or by its result object. Raise KeyError if it does not
    exist.
    """
    if isinstance(jobs, SavedMapResult):
        for each in _maps_named(connection, jobs.saved_as):
            if each.about.id == jobs._saved.about.id:  # the name may be another map's by now
                return each
        raise KeyError(f"the map that was saved as {jobs.saved_as!r} has been deleted")
    if not isinstance(jobs, str):
        return None
    if (task := parse_task_id(jobs)) and task[0] == connection.session_id:
        return None
    host = connection.tunnel.site_host if connection.tunnel else ""
    if host:  # on this computer, the name means another map
        saved = SavedMap.find(through(connection), jobs)
    else:
        saved = next(_maps_named(connection, jobs), None)
    if saved is None and not task:
        where = f" on {host}" if host else ""
        raise KeyError(
            f"No such message: {jobs}. No map is saved under this name{where} either;"
            " `ipclusterz results` lists the names, and takes --host"
        )
    return saved


def _maps_named(connection: Connection, name: str) -> Iterator[SavedMap]:
    """Yield the saved maps with this name: the controller's first, then this computer's."""
    return filter(None, (SavedMap.find(ask, name) for ask in (through(connection), ask_here)))
