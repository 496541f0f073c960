"""Computes results again that were lost with their host, if their tasks have retries left.

The controller remembers how such a result was made for as long as the result, or one made from
it, is held. The scheduler sees a rerun as a new task of a session of its own, so each task
still ends once. Neither the client's ledger nor the history hears of it.
"""

from __future__ import annotations

import itertools
import weakref
from collections.abc import Callable, Sequence

from msgspec import structs

from parallelz.controller.host_data.inputs import Inputs
from parallelz.controller.host_data.transfers import Transfers
from parallelz.controller.links.sessions import Session, Sessions
from parallelz.controller.work import KeptResult, Work
from parallelz.ids import SessionId, TaskId, session_of, task_id_of
from parallelz.protocol.buffers import Buffer, size_of
from parallelz.protocol.held import RERUN_MARK, first_marker, owner_of
from parallelz.protocol.messages import Notice, TaskFinished
from parallelz.protocol.transfers import ResultLost, ResultReplaced
from parallelz.scheduler.events import ClientForgotten, EndBatch
from parallelz.scheduler.locality import Locality
from parallelz.scheduler.locations import FREED, Site, Value

RECIPES_COUNT_MAX = 100_000
RECIPES_BYTES_MAX = 1024**3  # of arguments; results beyond these limits are not computed again


class _Recipe:
    """What is needed to run a task again if its large result is lost with its host.

    It keeps the recipes of its inputs alive, because these may have to be computed again first.
    """

    def __init__(self, work: Work, result: KeptResult, retries: int) -> None:
        self.work = work
        self.result = result  # the latest one
        self.retries = retries  # that are left
        self.inputs: list[tuple[KeptResult, _Recipe | None]] = []
        self.rerun_id = TaskId("")  # "": it is not running


class Lineage:
    """Holds the results that stay on their hosts, and runs their tasks again if necessary.

    Parameters
    ----------
    submit
        Submits a task to the scheduler, given its id and its work.

    Attributes
    ----------
    reruns
        The original task and its recipe, by the id of each unfinished rerun.
    """

    def __init__(
        self,
        sessions: Sessions,
        transfers: Transfers,
        inputs: Inputs,
        locality: Locality,
        submit: Callable[[TaskId, Work], None],
    ) -> None:
        self._sessions = sessions
        self._transfers = transfers
        self._locations = transfers.locations
        self._inputs = inputs
        self._locality = locality
        self._submit = submit
        self.reruns: dict[TaskId, tuple[TaskId, _Recipe]] = {}
        self._recipes: weakref.WeakValueDictionary[TaskId, _Recipe] = (
            weakref.WeakValueDictionary()
        )
        self._nbytes = 0
        self._numbers = itertools.count()
        self._warned: weakref.WeakKeyDictionary[Session, set[str]] = weakref.WeakKeyDictionary()
        transfers.recompute = self._recompute

    def hold(self, action: EndBatch, work: Work, result: KeptResult) -> None:
        """Register a task's result for its client, if it is large and has stayed on its host.

        If the task has retries left, `work` is kept, so that a lost result can be computed
        again.
        """
        (task_id,) = action.task_ids()
        marker = first_marker(result.buffers)
        if marker is None or task_id in self.reruns:
            return
        owners, site = self._transfers.owners, self._depot_of(action)
        value = owners.hold(action.session_id, marker.key, marker.value_bytes, site)
        value.task_id = task_id
        self._locality.result_bytes.put(work.digest, value.nbytes)
        retries = 0 if work.options is None else work.options.retries + 1 - action.run_count
        if retries > 0 and all(each in self._inputs.values for each in work.inputs):
            item = work.items[action.number - action.origin]
            alone = Work(work.digest, work.definition, [item], 1, work.buffers, work.inputs)
            alone.options = work.options
            value.lineage = self._remember(task_id, _Recipe(alone, result, retries))

    def _depot_of(self, action: EndBatch) -> Site | None:
        engine = self._sessions.by_engine.get(action.engine_id)
        if engine is None or not engine.depot:
            return None  # after a restart; its depot will report the value
        return self._locations.site(engine.depot, "depot", engine.peer.host)

    def _remember(self, task_id: TaskId, recipe: _Recipe) -> _Recipe | None:
        work = recipe.work
        recipe.inputs = [(self._inputs.values[i], self._recipes.get(i)) for i in work.inputs]
        payloads = [(b"", [*work.items, *work.buffers]), *(each for each, _ in recipe.inputs)]
        nbytes = sum(len(data) + sum(map(size_of, buffers)) for data, buffers in payloads)
        if len(self._recipes) >= RECIPES_COUNT_MAX or self._nbytes + nbytes > RECIPES_BYTES_MAX:
            return None
        self._count(nbytes)
        weakref.finalize(recipe, self._count, -nbytes)
        self._recipes[task_id] = recipe
        return recipe

    def _count(self, nbytes: int) -> None:
        self._nbytes += nbytes

    def _value_of(self, result: KeptResult) -> Value | None:
        marker = first_marker(result.buffers)
        return None if marker is None else self._locations.values.get(marker.key)

    def _recompute(self, task_id: TaskId) -> bool:
        """Replace the lost result of a task; return False if that is impossible.

        The task runs again, unless it is already doing so or an earlier rerun's result still
        exists.
        """
        recipe = self._recipes.get(task_id)
        if recipe is None or recipe.rerun_id:
            return recipe is not None
        value = self._value_of(recipe.result)
        if first_marker(recipe.result.buffers) is None or (value and not value.loss):
            self._announce(task_id, recipe.result)
            return True
        if recipe.retries <= 0:
            return False
        recipe.retries -= 1
        if value is not None and value.loss != FREED:
            self._warn(task_id, value.loss)
        work = recipe.work
        assert work.options is not None
        options = structs.replace(
            work.options, retries=recipe.retries, after=None, follow=None, wait_timeout_s=0.0
        )
        # With a session of its own, its result never arrives in a batch with others.
        serial = f"{self._sessions.controller_id[:8]}{next(self._numbers)}"
        rerun_id = task_id_of(SessionId(f"{session_of(task_id)}{RERUN_MARK}{serial}"), 0)
        self.reruns[rerun_id], recipe.rerun_id = (task_id, recipe), rerun_id
        for input_id, (result, source) in zip(work.inputs, recipe.inputs, strict=True):
            self._inputs.want(input_id, rerun_id)
            self._inputs.offer(input_id, result if source is None else source.result)
        self._submit(rerun_id, structs.replace(work, items=[*work.items], options=options))
        return True

    def _warn(self, task_id: TaskId, loss: str) -> None:
        """Warn a client that a result was lost with its host, and is being computed again.

        Each client is warned once for each `loss`, the text that says what has happened.
        """
        client = self._sessions.by_id.get(session_of(task_id))
        if client is not None and loss not in self._warned.setdefault(client, set()):
            self._warned[client].add(loss)
            text = (
                f"the result of task {task_id} {loss}, so the task runs again when an engine"
                " can take it. The same may happen to other results"
            )
            client.control.put(Notice(text))

    def rerun_of(self, task_id: TaskId) -> TaskId:
        """Return the id of a task's unfinished rerun; "" if it has none."""
        recipe = self._recipes.get(task_id)
        return TaskId("") if recipe is None else recipe.rerun_id

    def rerun_ended(
        self, action: EndBatch, said: TaskFinished | None, buffers: Sequence[Buffer]
    ) -> None:
        """Handle the end of a task that ran again because its large result was lost.

        On success, clients and waiting tasks get the new result in place of the lost one.
        Otherwise they learn that it is lost for good, and why, unless its host has returned
        meanwhile. `said` is the engine's report, if there is one.
        """
        task_id, recipe = self.reruns.pop(action.task_ids()[0])
        recipe.rerun_id = TaskId("")
        recipe.retries -= max(action.run_count - 1, 0)
        self._inputs.later(ClientForgotten(action.session_id))
        if action.status == "ok" and said is not None:
            recipe.result = KeptResult(said.data, buffers)
            if (marker := first_marker(buffers)) is not None:
                key, nbytes, owners = marker.key, marker.value_bytes, self._transfers.owners
                value = owners.presume(key, nbytes)
                owners.hold(owner_of(key), key, nbytes, self._depot_of(action))
                value.task_id, value.lineage = task_id, recipe
            self._announce(task_id, recipe.result)
            return
        recipe.retries = 0
        lost = self._value_of(recipe.result)
        if lost is not None and not lost.loss:  # its host has returned meanwhile
            self._announce(task_id, recipe.result)
            return
        error = action.error or (said and said.error)
        cause = f"{error.ename}: {error.evalue}" if error else action.status
        loss = f"{FREED if lost is None else lost.loss}, and running it again failed ({cause})"
        if lost is not None:
            lost.loss = loss
        self._sessions.tell_clients(ResultLost(task_id, loss))
        self._inputs.answer(task_id)

    def _announce(self, task_id: TaskId, result: KeptResult) -> None:
        message = ResultReplaced(task_id, result.data, len(result.buffers))
        self._sessions.tell_clients(message, result.buffers)  # any of them may wait for a copy
        self._inputs.replace(task_id, result)
        self._inputs.answer(task_id)
