"""Holds back what is placed on an engine until the large values in it are on the engine's host.

To the scheduler, such a task is simply on its way to the engine. Later messages wait behind it,
because an engine must get its tasks in order. If the engine has no depot, or its depot has no
room, the controller fetches the values and sends their bytes along with the task.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence

from parallelz.controller.host_data.transfers import Transfers
from parallelz.controller.links.sessions import Session, Sessions
from parallelz.ids import TaskId
from parallelz.options.values import size_text
from parallelz.protocol.buffers import Buffer
from parallelz.protocol.held import marker_in
from parallelz.protocol.messages import DefineFunction, Message, RunTask
from parallelz.scheduler.events import InputLost
from parallelz.scheduler.locations import Site, Value, missing_bytes, stays
from parallelz.structures.lru import LRU

DETOURS_COUNT_MAX = 10_000


class _Staged:
    """A message that waits until the large values in it have reached its engine's host."""

    def __init__(self, message: Message) -> None:
        self.message = message
        self.buffers: Sequence[Buffer] = ()
        self.keys: dict[str, None] = {}
        self.missing: set[str] | None = None  # keys that it waits for; None: check them all
        self.held: list[Value] = []
        self.waited_s = 0.0  # as the first of its stage
        self.envelope_count = 0  # of the link, once it has been sent


class Stage:
    """The queue of messages for one engine that wait for large values to reach its host."""

    def __init__(self, engine: Session, transfers: Transfers) -> None:
        self.engine = engine
        self.waiting: deque[_Staged] = deque()
        self.sent: deque[_Staged] = deque()  # until the engine has opened their values
        self._transfers = transfers
        self._next = _Staged(Message())

    def share(self, buffers: Sequence[Buffer]) -> Sequence[Buffer]:
        """Return references to send instead of large buffers that several engines need.

        The buffers then travel once to each host. If they are small, or the engine's host has
        no depot, they are returned as they are.
        """
        if not buffers or self.depot is None:
            return buffers
        shared = self._transfers.share(buffers, self._next)
        if shared is None:
            return buffers
        self._next.held.append(shared[0])
        return shared[1]

    @property
    def depot(self) -> Site | None:
        """The record of the depot on the engine's host.

        It is None if the host has no depot; the controller then sends the data itself, along
        with each task.
        """
        return self._transfers.locations.sites.get(self.engine.depot)

    def put(self, message: Message, buffers: Sequence[Buffer] = ()) -> None:
        """Queue a message, which is sent when its large values are on the engine's host."""
        if not (buffers or self.waiting):
            self.engine.bulk.put(message)
            return
        if isinstance(message, DefineFunction):
            buffers = self.share(buffers)
            self._transfers.linger(self._next.held)
        staged, self._next = self._next, _Staged(Message())
        staged.message, staged.buffers = message, buffers
        markers = filter(None, map(marker_in, buffers))
        staged.keys = dict.fromkeys(marker.key for marker in markers)
        self.waiting.append(staged)


class Staging:
    """Holds messages for engines back until the large values in them are on their hosts.

    Parameters
    ----------
    report
        Called for a task whose input is lost. The scheduler then recalls it, and all behind it.
    bytes_max
        How much the controller may hold; beyond it, it fetches for one message at a time.

    Attributes
    ----------
    is_due
        Whether `advance` has something to do even if no value has changed.
    """

    def __init__(
        self,
        transfers: Transfers,
        sessions: Sessions,
        report: Callable[[InputLost], None],
        bytes_max: int,
    ) -> None:
        self._transfers = transfers
        self._locations = transfers.locations
        self._sessions = sessions
        self._report = report
        self._bytes_max = bytes_max
        self._admitted: dict[_Staged, None] = {}
        self.stages: dict[Session, Stage] = {}
        self.is_due = False
        self._detours: LRU[TaskId, str] = LRU(DETOURS_COUNT_MAX)

    def stage_of(self, engine: Session) -> Stage:
        """Return the queue for an engine's messages that may have to wait for large values.

        The caller must call `advance` after using it.
        """
        self.is_due = True
        if engine not in self.stages:
            self.stages[engine] = Stage(engine, self._transfers)
        return self.stages[engine]

    def recall(self, engine: Session, runs: Iterable[tuple[TaskId, int]]) -> None:
        """Drop recalled tasks that still wait for data, so that they block no later ones.

        `runs` has the id of each task, and the number of its attempt.
        """
        if (stage := self.stages.get(engine)) is None:
            return
        recalled = set(runs)
        for staged in list(stage.waiting):
            task = staged.message
            if isinstance(task, RunTask) and (task.task_id, task.run) in recalled:
                stage.waiting.remove(staged)
                self._release(staged)
                self.is_due = True

    def advance(self, changed: Sequence[str]) -> None:
        """Send engines the queued messages whose large inputs have reached their hosts.

        `changed` has the keys of the values whose copies have changed, so that only these need
        another check.
        """
        self.is_due = False
        for engine, stage in list(self.stages.items()):
            if self._sessions.by_id.get(engine.id) is not engine:
                for staged in (*stage.waiting, *stage.sent):
                    self._release(staged)
                del self.stages[engine]
            elif stage.waiting:
                self._advance(stage, changed)
            elif not stage.sent:
                del self.stages[engine]

    def _advance(self, stage: Stage, changed: Sequence[str]) -> None:
        for staged in stage.waiting:
            # A task may have thousands of inputs, so only those that changed are checked.
            keys = (
                staged.keys
                if staged.missing is None
                else filter(staged.keys.__contains__, changed)
            )
            self._check(stage, staged, keys)
        is_new = False  # a message that has become the first may be admitted now
        while stage.waiting and (is_new or not stage.waiting[0].missing):
            first = stage.waiting[0]
            if not self._check(stage, first, first.keys):
                assert isinstance(first.message, RunTask)  # the others hold their values
                self._report(InputLost(first.message.task_id, first.message.run))
                self._release(stage.waiting.popleft())
                self.is_due = True
                return
            if is_new := not first.missing:
                self._send(stage, stage.waiting.popleft())

    def _check(self, stage: Stage, staged: _Staged, keys: Iterable[str]) -> bool:
        """Update which large inputs the queued message `staged` still lacks, and request them.

        Only the values with these `keys` are checked. Return False if one is lost, because the
        task then cannot be sent, and must go back to the scheduler.
        """
        staged.missing = missing = staged.missing or set()
        for key in keys:
            value = self._locations.values.get(key)
            if value is None or value.loss:
                missing.clear()  # waiting for the others is pointless
                return False
            (missing.discard if self._is_there(stage, staged, value) else missing.add)(key)
        return True

    def _target(self, stage: Stage, value: Value) -> Site:
        depot = stage.depot
        has_room = depot is not None and (
            depot.id in value.copies or depot.id not in value.refused
        )
        return depot if depot is not None and has_room else self._locations.controller

    def _is_there(self, stage: Stage, staged: _Staged, value: Value) -> bool:
        """Return whether a large input of the queued message `staged` is ready for its engine.

        If it is not, this requests the transfer, provided that there is room.
        """
        target = self._target(stage, value)
        if target is not self._locations.controller or self._admits(stage, staged, value):
            self._locations.want(value, target)
        if isinstance(staged.message, RunTask) and (detour := _detour(stage, value, target)):
            self._detours.put(staged.message.task_id, detour)
        return target.id in value.copies

    def _admits(self, stage: Stage, staged: _Staged, value: Value) -> bool:
        """Return whether the controller has room to fetch a message's large values itself.

        It does that for an engine whose host has no depot, or no room.
        """
        here = self._locations.controller
        if staged in self._admitted or here.id in value.copies:
            return True
        if staged is not stage.waiting[0]:
            return False  # it could take the room that the first one is waiting for
        found = filter(None, map(self._locations.values.get, staged.keys))
        nbytes = missing_bytes((v for v in found if self._target(stage, v) is here), here.id)
        if not self._admitted or here.load_bytes + nbytes <= self._bytes_max:
            self._admitted[staged] = None
        return staged in self._admitted

    def _send(self, stage: Stage, staged: _Staged) -> None:
        here, values = self._locations.controller, self._locations.values
        attached = {key for key in staged.keys if self._target(stage, values[key]) is here}
        buffers = list(staged.buffers)
        for index, marker in enumerate(map(marker_in, buffers) if attached else ()):
            if marker is not None and marker.key in attached:
                buffers[index] = self._transfers.bytes[marker.key].buffer(marker)
        link = stage.engine.bulk
        link.put(staged.message, buffers)
        if staged.keys:
            staged.envelope_count = link.sender.taken_count + 1
            stage.sent.append(staged)

    def _release(self, staged: _Staged) -> None:
        self._admitted.pop(staged, None)
        for value in staged.held:
            self._locations.release(value, staged)

    def _release_received(self, stage: Stage) -> None:
        count = stage.engine.bulk.sender.acknowledged_count
        while stage.sent and stage.sent[0].envelope_count <= count:
            self._release(stage.sent.popleft())

    def waiting_tasks(self) -> Iterable[TaskId]:
        """Yield for each engine the first task that waits for large values to arrive."""
        for stage in self.stages.values():
            messages = (staged.message for staged in stage.waiting)
            if task := next((each for each in messages if isinstance(each, RunTask)), None):
                yield task.task_id

    def needed_keys(self, site: Site) -> set[str]:
        """Return the keys of the values that tasks on a host need and have not opened yet.

        These copies must not be deleted or moved away to make room there.
        """
        stages = [stage for stage in self.stages.values() if stage.depot is site]
        for stage in stages:
            self._release_received(stage)  # a result that needs room cannot wait for the timer
        return {k for s in stages for staged in (*s.waiting, *s.sent) for k in staged.keys}

    def check_timers(self) -> None:
        """Free large values that engines have received, and the controller's spare copies.

        This also makes each waiting message check again whether its values have reached its
        host.
        """
        needed: set[str] = set()
        for stage in self.stages.values():
            self.is_due = True
            self._release_received(stage)
            for staged in stage.waiting:
                staged.missing = None  # in case its depot has come or gone, or there is room
            if stage.waiting:
                needed.update(stage.waiting[0].keys)
        needed.update(key for staged in self._admitted for key in staged.keys)
        here = self._locations.controller
        is_crowded = here.load_bytes > self._bytes_max / 2
        for key, value in list(here.values.items()):
            is_spare = any(s.kind == "depot" and stays(s) for s in value.copies.values())
            is_used = key in needed or value.arriving or self._transfers.is_shared(key)
            is_input = value.task_id in self._locations.results
            if is_spare and not is_used and (is_crowded or not is_input):
                self._locations.evict(value, here)

    def why(self, task_id: TaskId) -> str:
        """Return a clause on the data that a task waits for, or on its detour; "" if none.

        It is appended to the sentence that says why the task waits, or how it has ended.
        """
        detour = self._detours.get(task_id, "")
        detour = (
            detour and f"; its data takes a detour through the controller, because {detour}"
        )
        for stage in self.stages.values():
            for staged in stage.waiting:
                if isinstance(staged.message, RunTask) and staged.message.task_id == task_id:
                    return self._awaited(stage) + detour
        return detour

    def _awaited(self, stage: Stage) -> str:
        found = (self._locations.values.get(key) for key in stage.waiting[0].keys)
        values = [v for v in found if v and self._target(stage, v).id not in v.copies]
        hosts = {site.host: None for value in values for site in value.copies.values()}
        nbytes = size_text(sum(value.nbytes for value in values))
        where = ", ".join(hosts) or "hosts that have yet to reconnect"
        return f"; its engine is still waiting for {nbytes} of data from {where}"


def _detour(stage: Stage, value: Value, target: Site) -> str:
    """Return why data for an engine's host passes through the controller, or "".

    It is also "" if the host has no depot. `target` is where `value` is being copied to.
    """
    host = stage.engine.peer.host
    if cause := value.refused.get(stage.engine.depot):
        return f"{host} has no room for it ({cause})"
    transfer = value.arriving.get(target.id)
    source = None if transfer is None or transfer.is_direct else transfer.source
    if source is None or not source.kind == target.kind == "depot":
        return ""
    if not source.url:
        return f"{source.host} does not listen for other hosts"
    return f"{host} cannot reach {source.host} at {source.url}"
