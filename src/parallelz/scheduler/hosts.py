"""The cores and memory of hosts, and what running tasks have reserved of them.

Each engine stands for an equal share of its host's cores, and for at least one. What tasks need
beyond the shares of their own engines is added up, and as many other engines are *held*: they
get no balanced tasks. Everything follows from the placed tasks and the present engines, so it
stays right when engines join or leave, and after a restart.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable
from typing import NamedTuple

from parallelz.ids import EngineId, SessionId
from parallelz.options.values import size_text
from parallelz.protocol.messages import PeerInfo, TaskOptions
from parallelz.scheduler.batch import Batch
from parallelz.scheduler.roster import Engine, Lane, Roster
from parallelz.structures.lru import LRU

NO_OPTIONS = TaskOptions()
GONE_COUNT_MAX = 16
START_SLACK_S = 60.0  # by how much less time the engines of the next job may have

HostKey = tuple[str, str]
"""The machine and the job."""


class EngineMemory(NamedTuple):
    """The memory that an engine used when it was last measured.

    `task_bytes` is the part that its task used, and `other_bytes` is the rest.

    The sum of `task_bytes` on a host counts as memory that tasks can get, although it is not
    free at the moment.
    """

    task_bytes: int
    other_bytes: int


def options_of(task: Batch) -> TaskOptions:
    return task.options or NO_OPTIONS


def memory_limit_of(engine: Engine) -> float:
    """Return the memory use in bytes above which an engine is killed; infinity if none."""
    return engine.info.peer.memory_limit or math.inf


class Host:
    """The engines that share cores and memory: those of a machine, or of one job on it."""

    def __init__(self, peer: PeerInfo) -> None:
        self.peer = peer
        self.key: HostKey = (peer.host_id, peer.job)
        self.engines: dict[EngineId, Engine] = {}
        self.booked: dict[Batch, Engine] = {}  # the tasks with reservations
        self.reserved_bytes = 0
        self.memory_bytes = peer.usable_bytes or peer.memory_bytes or math.inf
        # What other processes leave to tasks, and how that is known; see `headroom`.
        self.room_bytes = min(peer.available_bytes or math.inf, self.memory_bytes)
        self.usage: dict[EngineId, EngineMemory] = {}
        self.is_measurable = bool(peer.available_bytes) and not peer.mpi_program
        self.asked_s = self.measured_s = -math.inf
        self.is_awaited = False
        self.end_s = math.inf  # of its job, if another job would replace it
        self.warned: set[SessionId] = set()  # of its loss, since an engine last joined
        self._core_count = 0
        self._booked_excess = 0  # `_excess` of `booked`
        self._unreserved_core_count = 0

    @property
    def core_count(self) -> int:
        """The number of cores of the host or job, but at least one for each engine."""
        return max(self._core_count, len(self.engines))

    def add(self, engine: Engine) -> None:
        self.engines[engine.id] = engine
        self.warned.clear()
        self._core_count = max(self._core_count, engine.info.peer.core_count)
        self.recount()

    def recount(self) -> None:
        """Add up the reservations after a change, so that comparing many hosts is cheap."""
        self._booked_excess = self._excess(self.booked)
        free_count = len(self.engines) - len({*self.booked.values()})
        spare = max(free_count * self.core_count - self._booked_excess, 0)
        self._unreserved_core_count = spare // max(len(self.engines), 1)

    def is_booked_out(self, task: Batch) -> bool:
        """Return whether running tasks have reserved too many cores or bytes for `task` to fit.

        This is a quick first check. Even if it returns False, the host may have no idle engine.
        """
        needs = task.options or NO_OPTIONS
        return not task.runs_alone and (
            needs.core_count > self._unreserved_core_count
            or needs.memory_bytes > max(self.memory_bytes - self.reserved_bytes, 0)
        )

    def is_large_enough(self, task: Batch) -> bool:
        """Return whether this host has the cores and memory for a task if nothing else runs."""
        needs = options_of(task)
        return needs.core_count <= self.core_count and needs.memory_bytes <= self.memory_bytes

    def has_time_for(self, task: Batch, now_s: float) -> bool:
        """Return False if a task should wait for the next batch job instead of this one.

        That is so if its `max_runtime` exceeds the time that this job has left, but fits into a
        whole job.
        """
        span_s = self.peer.job_span_s
        next_s = span_s - min(START_SLACK_S, span_s / 10)
        return not self.end_s - now_s < options_of(task).max_runtime_s <= next_s

    def engines_to_grow(self, task: Batch) -> int:
        """Return how many engines adaptive scaling must start for a task that is too large.

        Returns 0 if that would not help. A job does not grow, but the next may be larger.
        """
        needs, peer, count = options_of(task), self.peer, len(self.engines)
        if needs.memory_bytes > (peer.memory_bytes or math.inf):
            return 0
        if not peer.job:
            may_grow = needs.memory_bytes <= self.memory_bytes
            may_grow = may_grow and needs.core_count <= peer.engine_count_max
            return needs.core_count - count if may_grow else 0
        wanted_count = self.engines_for(task)
        return wanted_count if wanted_count <= peer.engine_count_max else 0

    def engines_for(self, task: Batch) -> int:
        """Return how many engines a batch job must have so that a task fits into it.

        Each engine is assumed to bring as many cores and as much memory as one on this host.
        """
        memory_count = options_of(task).memory_bytes * len(self.engines) / self.memory_bytes
        return max(1 + self.owed_count([task]), math.ceil(memory_count))

    def owed_count(self, tasks: Iterable[Batch]) -> int:
        """Return how many other engines must stay idle so that these tasks get their cores.

        With one core per engine, a task with ``cores=4`` needs three besides its own.
        """
        return -(-self._excess(tasks) // self.core_count)

    def owed_count_with(self, tasks: Iterable[Batch]) -> int:
        """Return how many engines must stay idle so that these tasks get their cores.

        Unlike `owed_count`, this includes what the running tasks have reserved.
        """
        return -(-(self._booked_excess + self._excess(tasks)) // self.core_count)

    def _excess(self, tasks: Iterable[Batch]) -> int:
        """Return how many cores these tasks need beyond those of their own engines.

        The result is multiplied by the number of engines, so that it is a whole number.
        """
        count, core_count = len(self.engines), self.core_count
        excess = 0
        for task in tasks:
            wanted_count = core_count if task.runs_alone else options_of(task).core_count
            excess += max(wanted_count * count - core_count, 0)
        return excess

    def idle_engines(self) -> list[Engine]:
        """Return the engines without tasks, even if another task has reserved their cores."""
        return [engine for engine in self.engines.values() if not engine.placed.count]


def why_too_large(task: Batch, hosts: list[Host]) -> str:
    """Return a sentence that compares a task's cores or memory with the largest host's."""
    needs = options_of(task)
    with_cores = [host for host in hosts if host.core_count >= needs.core_count]
    if not with_cores:
        host = max(hosts, key=lambda host: host.core_count)
        wanted, has = f"{needs.core_count} cores", f"{host.core_count}"
    else:
        host = max(with_cores, key=lambda host: host.memory_bytes)
        wanted = f"{size_text(needs.memory_bytes)} of memory"
        has = size_text(int(host.memory_bytes))
        if len(with_cores) < len(hosts):
            wanted, has = f"{needs.core_count} cores and {wanted}", f"{has} with so many cores"
    where = f"a job on {host.peer.host}" if host.peer.job else host.peer.host
    return f"it needs {wanted}, but the largest host that may run it ({where}) has {has}"


class Hosts:
    """All hosts with engines, and the cores and memory that running tasks have reserved there.

    Attributes
    ----------
    changed
        The hosts whose reservations or engines have changed, so that `hold` must choose
        their idle engines again.
    """

    def __init__(self, roster: Roster) -> None:
        self._roster = roster
        self.by_key: dict[HostKey, Host] = {}
        self.of: dict[EngineId, Host] = {}
        self.changed: dict[Host, None] = {}
        self.gone: LRU[object, Host] = LRU(GONE_COUNT_MAX)  # one of each size
        self._machine_bytes: Counter[str] = Counter()  # reserved in all jobs, by `host_id`
        self.groups: dict[str, Counter[int]] = {}  # the `max_running` of the running tasks
        self._group_of: dict[Batch, str] = {}

    def add(self, engine: Engine, end_s: float) -> None:
        """Register a new engine with its host, whose cores and memory tasks can then reserve.

        `end_s` is when the engine's batch job ends, or infinity.
        """
        peer = engine.info.peer
        key = (peer.host_id, peer.job)
        host = self.of[engine.id] = self.by_key.get(key) or Host(peer)
        self.by_key[key] = host
        host.add(engine)
        host.end_s = min(host.end_s, end_s)
        if host.booked:
            self.changed[host] = None

    def remove(self, engine: Engine) -> None:
        """Remove a departed engine from its host, and free what its tasks had reserved.

        A host without engines is removed, too. Its size is remembered in `gone`, so that a
        large task can wait for such a host to return instead of failing.
        """
        for batch in engine.placed:
            self.release(batch, engine)
        host = self.of.pop(engine.id)
        del host.engines[engine.id]
        host.recount()
        host.usage.pop(engine.id, None)
        if not host.engines:
            del self.by_key[host.key]
            self.gone.put((host.core_count, host.memory_bytes), host)
            self.changed.pop(host, None)
        elif host.booked:
            self.changed[host] = None

    def of_lane(self, lane: Lane) -> list[Host]:
        """Return the hosts that have an engine which may run the tasks queued in `lane`."""
        return [
            h for h in self.by_key.values() if not lane.engines.keys().isdisjoint(h.engines)
        ]

    def on_machine(self, host_id: str) -> list[Engine]:
        """Return all engines on the machine `host_id`, whichever batch job they belong to.

        Each job counts as a `Host` of its own, but a function that keeps failing on a machine
        must be kept off all its engines.
        """
        hosts = (host for host in self.by_key.values() if host.peer.host_id == host_id)
        return [engine for host in hosts for engine in host.engines.values()]

    def book(self, task: Batch, engine: Engine, group: str) -> None:
        """Reserve the cores and memory of a placed task on the host of its engine.

        `group` names the tasks that count towards its `max_running`; it is "" without that
        limit.
        """
        host, needs = self.of[engine.id], options_of(task)
        host.booked[task] = engine
        host.recount()
        host.reserved_bytes += needs.memory_bytes
        self._machine_bytes[host.peer.host_id] += needs.memory_bytes
        if group:
            self._group_of[task] = group
            self.groups.setdefault(group, Counter())[needs.running_count_max] += 1
        self.changed[host] = None
        self._set_held(engine, is_held=True)

    def release(self, task: Batch, engine: Engine) -> None:
        """Free the cores and memory that a task has reserved, because it leaves its engine.

        It also stops counting towards `max_running`. The host is marked as changed, even if the
        task has reserved nothing, so that engines which were kept idle can get tasks again.
        """
        host, needs = self.of[engine.id], options_of(task)
        self.changed[host] = None
        if host.booked.pop(task, None) is None:
            return
        host.recount()
        host.reserved_bytes -= needs.memory_bytes
        self._machine_bytes[host.peer.host_id] -= needs.memory_bytes
        if group := self._group_of.pop(task, ""):
            self.groups[group] -= Counter([needs.running_count_max])
            if not self.groups[group]:
                del self.groups[group]

    @property
    def has_reserved_memory(self) -> bool:
        """Whether any running task has reserved memory with the option `memory`."""
        return any(self._machine_bytes.values())

    def wanted_bytes(self, task: Batch, host: Host) -> float:
        """Return how many bytes must be unreserved on a host before a task can start there.

        It is the memory that the task asks for, but at most all that other processes leave to
        tasks. Without that cap, the task would wait forever on a crowded host.
        """
        return min(options_of(task).memory_bytes, host.room_bytes)

    def free_bytes(self, host: Host) -> float:
        """Return how many bytes of a host's memory further tasks can still reserve.

        This is what other processes leave, minus the reservations of running tasks. Batch jobs
        without a memory limit share their machine's memory, so the reservations of all jobs on
        it count as well.
        """
        machine_bytes = host.peer.memory_bytes or math.inf
        return min(
            host.room_bytes - host.reserved_bytes,
            machine_bytes - self._machine_bytes[host.peer.host_id],
        )

    def is_full(self, group: str, task: Batch) -> bool:
        """Return whether `max_running` forbids another task of a group to start.

        The limit of `task` applies, and so do the limits of the running tasks of the group.
        """
        limits = self.groups.get(group)
        return bool(
            limits and limits.total() >= min(options_of(task).running_count_max, *limits)
        )

    def hold(self, host: Host, task: Batch | None, runners: Collection[EngineId]) -> None:
        """Keep engines of a host idle so that running tasks and a waiting `task` have cores.

        Engines that need not be held any more are released.

        Parameters
        ----------
        runners
            The engines that may run the waiting task. It gets the first that becomes idle.
        """
        held = {engine.id for engine in host.booked.values()}.union(runners)
        others = [engine for engine in host.engines.values() if engine.id not in held]
        # Engines with labels or resources stay free for the tasks that need these.
        others.sort(
            key=lambda engine: (
                bool(engine.placed.count),
                engine.takes_tasks,
                len(engine.info.labels) + len(engine.info.resources),
            )
        )
        owed = others[: host.owed_count_with([task] if task else [])]
        is_short = any(each.placed.count for each in owed)  # then the first to finish stay idle
        held.update(engine.id for engine in (others if is_short else owed))
        for engine in host.engines.values():
            self._set_held(engine, is_held=engine.id in held)

    def _set_held(self, engine: Engine, *, is_held: bool) -> None:
        if engine.is_held != is_held:
            engine.is_held = is_held
            self._roster.sort(engine)
