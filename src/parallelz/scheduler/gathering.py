"""Sends the inputs of a waiting task to one host while its other inputs are being computed.

In a shuffle, no task of the second half is ready before the first half has ended, so processors
and network would take turns. Instead, a task with many inputs gets a *meeting point* as soon as
they turn out to be scattered, because then most bytes must move wherever it runs. `locality`
still chooses its home when it is ready, and usually finds the inputs there.

An input that several tasks need stays where it is. A site that is a meeting point itself gives
up the copies that it has sent, so an exchange needs no additional memory.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping

from parallelz.ids import TaskId
from parallelz.scheduler.batch import Batch
from parallelz.scheduler.board import Board
from parallelz.scheduler.locality import SIBLINGS_COUNT_MAX
from parallelz.scheduler.locations import Site, Value, stays
from parallelz.scheduler.task import READY, WAITING

SCATTERED_SHARE = 0.7  # inputs are scattered if no site has more of their bytes
AHEAD_BYTES = 8 * 1024**2  # per site; a placed task's inputs may have to wait behind these


class _Meeting:
    """The large inputs that exist so far for a waiting task, and the host that collects them.

    `site` is that host, once it is chosen. `unsent` has the inputs that are not queued for it
    yet, and `nbytes` the size of the inputs by the host that computed them.
    """

    def __init__(self) -> None:
        self.site: Site | None = None
        self.unsent: list[Value] = []
        self.nbytes: Counter[str] = Counter()  # by the site that computed them


class Gathering:
    """Chooses the host on which the scattered inputs of a task meet, and sends them there."""

    def __init__(self, board: Board, wanted: Mapping[TaskId, Collection[TaskId]]) -> None:
        self._tasks, self._roster, self._locations = board.tasks, board.roster, board.locations
        self._wanted = wanted  # the tasks that need each input
        self._meetings: dict[TaskId, _Meeting] = {}
        self._queues = defaultdict[Site, deque[tuple[Value, Batch]]](deque)
        self._moving: dict[str, tuple[Site, Site, Batch]] = {}  # origin and target, by key

    def add(self, value: Value) -> None:
        """Note a large result that has stayed on its host, and that another task needs."""
        task_ids = self._wanted[value.task_id]
        task = self._tasks.find(next(iter(task_ids))) if len(task_ids) == 1 else None
        if task is None or task.state is not WAITING or (options := task.options) is None:
            return
        if len(options.inputs) <= SIBLINGS_COUNT_MAX or options.follow or not value.copies:
            return
        meeting = self._meetings.setdefault(task.id, _Meeting())
        origin = next(iter(value.copies))
        meeting.nbytes[origin] += value.nbytes
        is_scattered = meeting.nbytes[origin] <= SCATTERED_SHARE * meeting.nbytes.total()
        if meeting.site is None or is_scattered:  # otherwise the task may rather go there
            meeting.unsent.append(value)
        if meeting.site is None and not _main_site(meeting.nbytes):
            self._choose_site(meeting, task, options.inputs)
        if (site := meeting.site) is not None:
            self._queues[site] += ((each, task) for each in meeting.unsent)
            meeting.unsent.clear()

    def _choose_site(self, meeting: _Meeting, task: Batch, inputs: Iterable[TaskId]) -> None:
        """Choose the host on which the inputs of a waiting task are collected.

        It is the host that will have most of their bytes anyway. If there is none, it is the
        host that collects for the fewest tasks per engine.
        """
        nbytes, sites = meeting.nbytes.copy(), self._locations.sites
        engines = self._roster.lane_of(task).engines.values()
        sizes = Counter(e.site for e in engines if e.takes_tasks and e.site in sites)
        if not sizes:
            return
        usual_bytes = nbytes.total() // len(meeting.unsent)
        for batch in filter(None, map(self._tasks.find, inputs)):
            if batch.state is READY and batch.home:
                nbytes[batch.home] += usual_bytes
        if (best := _main_site(nbytes)) not in sizes:
            best = min(sizes, key=lambda k: (sites[k].meeting_count // sizes[k], -nbytes[k]))
        meeting.site = sites[best]
        meeting.site.meeting_count += 1

    def forget(self, task_id: TaskId, input_id: TaskId) -> None:
        """Stop collecting the inputs of the task `task_id` on one host, because it has ended.

        Call this for each of its inputs. `input_id` is the task that has computed that input.
        """
        if (meeting := self._meetings.pop(task_id, None)) and meeting.site is not None:
            meeting.site.meeting_count -= 1
        if (value := self._locations.results.get(input_id)) is not None:
            self._moving.pop(value.key, None)

    def advance(self, changed: Iterable[str], has_room: Callable[[Site, int], bool]) -> None:
        """Delete the originals of inputs that have been copied, and order further transfers.

        `changed` has the keys of the values whose copies have changed. `has_room` says whether
        a host can take so many more bytes.
        """
        for key in filter(self._moving.__contains__, changed):
            self._leave_origin(key)
        for site, queue in list(self._queues.items()):
            is_open = self._locations.sites.get(site.id) is site and stays(site)
            while queue and (site.arriving_bytes < AHEAD_BYTES or not is_open):
                value, task = queue.popleft()
                if is_open and self._is_due(value, task, site) and has_room(site, value.nbytes):
                    self._send(value, task, site)
            if not queue:
                del self._queues[site]

    def _is_due(self, value: Value, task: Batch, site: Site) -> bool:
        """Return whether it still makes sense to move an input to the host `site` early."""
        is_expected = task.state is WAITING or (task.state is READY and task.home == site.id)
        return is_expected and len(self._wanted.get(value.task_id, ())) == 1

    def _send(self, value: Value, task: Batch, site: Site) -> None:
        origin = next(filter(site.reaches, value.copies.values()), None)
        if origin is not None and not (site.id in value.copies or site.id in value.refused):
            self._moving[value.key] = origin, site, task
            self._locations.want(value, site)

    def _leave_origin(self, key: str) -> None:
        value, (origin, site, task) = self._locations.values.get(key), self._moving[key]
        if value is not None and site.id in value.arriving:
            return
        del self._moving[key]
        if value is None or value.arriving or not self._is_due(value, task, site):
            return
        if origin.meeting_count and {origin.id, site.id} <= value.copies.keys() and stays(site):
            self._locations.evict(value, origin)


def _main_site(nbytes: Counter[str]) -> str:
    """Return the id of the host that has most of a task's input bytes; "" if none has."""
    ((site_id, most_bytes),) = nbytes.most_common(1)
    return site_id if most_bytes > SCATTERED_SHARE * nbytes.total() else ""
