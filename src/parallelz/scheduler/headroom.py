"""Finds out how much of a host's memory is left for tasks.

The user's program, the cluster and other processes use a part of it, which changes. So
supervisors measure it, but only while tasks need to know. A task that would share a host with
other reservations waits for a recent measurement, which takes milliseconds.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from parallelz.ids import EngineId, SessionId
from parallelz.options.values import size_text
from parallelz.protocol.messages import EnginesMeasured
from parallelz.scheduler.batch import Batch
from parallelz.scheduler.events import Action, MeasureHost, Warn
from parallelz.scheduler.hosts import EngineMemory, Host, Hosts, options_of
from parallelz.scheduler.roster import Roster

VALID_S = 1.0  # of a measurement
ANSWER_S = 1.0  # after this time, tasks make do with the earlier one
SUMS_COUNT_MAX = 1000


class Headroom:
    """Keeps track of how much memory each host has left for tasks (`Host.room_bytes`).

    Attributes
    ----------
    due_s
        When a waiting task should ask for a measurement again. The planner resets it.
    """

    def __init__(self, roster: Roster, hosts: Hosts) -> None:
        self._roster = roster
        self._hosts = hosts
        self.due_s = math.inf
        self._outdated_s = -math.inf  # earlier measurements do not count
        self._requests: list[Action] = []
        self._warned: set[SessionId] = set()

    def expect(self, task: Batch, now_s: float) -> None:
        """Note a ready task; if it reserves memory, earlier measurements may no longer count.

        They are discarded if no running task reserves memory, because the user's program may
        have loaded much data before it started a new map.
        """
        if options_of(task).memory_bytes and not self._hosts.has_reserved_memory:
            self._outdated_s = now_s

    def note_start(self, task: Batch, host: Host, now_s: float) -> None:
        """Have a host measured when a task that reserves memory starts there.

        The task does not wait for the answer, which only serves to warn if memory is short.
        """
        if options_of(task).memory_bytes:
            self.refresh(host, now_s)

    def must_wait(self, host: Host, now_s: float) -> bool:
        """Return whether a task must wait for a measurement of the host's free memory.

        This requests a measurement unless there is a recent one.
        """
        if not host.is_measurable:
            return False
        if host.asked_s <= host.measured_s < self._outdated_s:
            self._ask(host, now_s)
        self.refresh(host, now_s)
        self.due_s = min(self.due_s, _expiry_s(host))
        return host.is_awaited

    def refresh(self, host: Host, now_s: float) -> None:
        """Request a measurement of a host's free memory if the last one is too old.

        The request is only queued for `take_requests`.
        """
        if host.is_measurable and now_s >= _expiry_s(host):
            self._ask(host, now_s)

    def _ask(self, host: Host, now_s: float) -> None:
        host.is_awaited = host.asked_s <= host.measured_s  # not if it is silent
        host.asked_s = now_s
        self._requests.append(MeasureHost([*host.engines]))

    def take_requests(self) -> list[Action]:
        requests, self._requests = self._requests, []
        return requests

    def note(self, event: EnginesMeasured, now_s: float) -> list[Warn]:
        """Update how much memory a host has for tasks, from a supervisor's measurement.

        Return a warning for each client whose running task reserves more than that, because the
        task may be killed. Each client is warned only once.
        """
        usage: dict[EngineId, EngineMemory] = {}
        for session_id, each in event.usage.items():
            if (engine := self._roster.by_session.get(session_id)) is not None:
                size = event.task_bytes.get(session_id, 0)
                usage[engine.id] = EngineMemory(size, (each.memory_bytes or 0) - size)
        if not usage or event.available_bytes is None:
            return []
        host = self._hosts.of[next(iter(usage))]
        if host.is_awaited:  # the first answer; the host's other supervisors follow
            host.usage.clear()
        host.usage.update(usage)
        host.measured_s, host.is_awaited = now_s, False
        task_bytes = sum(each.task_bytes for each in host.usage.values())
        room_bytes = int(min(event.available_bytes + task_bytes, host.memory_bytes))
        host.room_bytes = room_bytes
        if not all(engine.id in host.usage for engine in host.booked.values()):
            return []
        warnings = []
        for task in host.booked:
            size = options_of(task).memory_bytes
            if size > room_bytes and task.session_id not in self._warned:
                self._warned.add(task.session_id)
                text = (
                    f"a task reserves {size_text(size)} of memory, but your program, the"
                    f" cluster and other processes leave only {size_text(room_bytes)} on"
                    f" {host.peer.host}. Such tasks run one at a time, and may be killed. Free"
                    " some memory, or ask for less"
                )
                warnings.append(Warn(task.session_id, text))
        return warnings

    def forget(self, session_id: SessionId) -> None:
        self._warned.discard(session_id)


def _expiry_s(host: Host) -> float:
    return max(host.asked_s + ANSWER_S, host.measured_s + VALID_S)


def spare_bytes(free_bytes: float, wanted_bytes: float, reserved: Iterable[int]) -> float:
    """Return how much memory later tasks may reserve without delaying a waiting task.

    The waiting task needs `wanted_bytes`, and `free_bytes` are free now. `reserved` has the
    reservations of the running tasks. The result is the least that can be left when the waiting
    task starts, in whichever order the running tasks end.

    >>> spare_bytes(18, 22, [22]), spare_bytes(18, 22, [17, 5])
    (18, 1)
    """
    if wanted_bytes <= free_bytes:
        return free_bytes - wanted_bytes
    too_little, enough = {free_bytes}, set[float]()
    for size in reserved:
        for total in [each + size for each in too_little]:
            (too_little if total < wanted_bytes else enough).add(total)
        if len(too_little) > SUMS_COUNT_MAX:
            return 0  # among so many sums, one leaves next to nothing
    return min(free_bytes, min(enough, default=wanted_bytes) - wanted_bytes)
