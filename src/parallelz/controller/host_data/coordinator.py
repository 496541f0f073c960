"""Large data on the hosts of engines: puts the controller's parts for it together.

Read `scheduler.locations` first. `transfers` moves the bytes, `staging` lets tasks wait for
them, `inputs` and `owners` hold them for tasks and clients, `lineage` replaces lost ones,
`space` relieves full hosts, and `hand_over` saves the values of hosts that leave.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable

from parallelz.controller.history.recording import Recording
from parallelz.controller.host_data.hand_over import HandOver
from parallelz.controller.host_data.inputs import Inputs
from parallelz.controller.host_data.lineage import Lineage
from parallelz.controller.host_data.space import HostSpace
from parallelz.controller.host_data.staging import Stage, Staging
from parallelz.controller.host_data.transfers import TransferMessage, Transfers
from parallelz.controller.links.sessions import Session, Sessions
from parallelz.controller.options import ControllerLimits
from parallelz.controller.work import Work
from parallelz.ids import TaskId, number_of, session_of
from parallelz.protocol.answers import DataLog, HostLoad, PastTransfer
from parallelz.protocol.held import RERUN_MARK
from parallelz.protocol.messages import RunTask, TaskOptions
from parallelz.protocol.transfers import (
    DepotLeaving,
    DepotMeasured,
    FetchEnded,
    KeepResults,
    RoomWanted,
)
from parallelz.scheduler.events import Event, InputLost, InputsAwaited, PlaceBatch
from parallelz.scheduler.scheduler import Scheduler

TIMERS_PERIOD_S = 0.2
YIELD_S = 0.6  # after waiting this long for data, a task lets others pass that need none
BRIEF_S = 1.0  # unless they are known to take longer than this
LOG_LENGTH_MAX = 10_000
_UNMEASURED = DepotMeasured(0, 0)


class HostData:
    """Manages the large results and arguments that stay on the hosts of engines.

    Such data moves directly between hosts where possible, so that the controller is no
    bottleneck.

    Parameters
    ----------
    later
        Passes an event to the scheduler as soon as that is possible.
    submit
        Submits a rerun; see `Lineage`.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        sessions: Sessions,
        recording: Recording,
        limits: ControllerLimits,
        later: Callable[[Event], None],
        submit: Callable[[TaskId, Work], None],
    ) -> None:
        self._scheduler = scheduler
        self._sessions = sessions
        self._later = later
        self._timers_s = 0.0
        self._unix_time_s = recording.unix_time_s
        self._past: deque[PastTransfer] = deque(maxlen=LOG_LENGTH_MAX)
        self._held: deque[tuple[float, str, int]] = deque(maxlen=LOG_LENGTH_MAX)
        self._held_bytes: Counter[str] = Counter()  # by host, as last logged
        self.locations = scheduler.board.locations
        self.transfers = transfers = Transfers(
            self.locations, sessions, limits, recording.spilled
        )
        self.inputs = Inputs(scheduler.board, sessions, recording, transfers, later)
        self.lineage = Lineage(
            sessions, transfers, self.inputs, scheduler.board.locality, submit
        )
        self.staging = Staging(transfers, sessions, later, limits.peer_bytes_max)
        self._space = HostSpace(transfers, self.staging)
        self.hand_over = HandOver(
            scheduler.roster, sessions, transfers, recording.spilled, limits.peer_bytes_max
        )

    def begin_recovery(self, now_s: float) -> None:
        """Give hosts time to tell this restarted controller which large data they hold."""
        self.locations.is_recovering = True
        self.transfers.check_timers(now_s, is_restoring=True)

    def handle(self, session: Session, message: TransferMessage) -> None:
        """Handle a message about large data that a host holds, needs or has fetched."""
        if isinstance(message, RoomWanted):
            self._space.answer(session, message)
            return
        if isinstance(message, FetchEnded) and message.obstacle == "full":
            self._space.fetch_again(session, message)
        if isinstance(message, FetchEnded) and message.seconds:
            self._log_transfer(session, message)
        self.transfers.handle(session, message)
        if isinstance(message, DepotLeaving):
            self.hand_over.advance()

    def advance(self) -> None:
        """Start planned transfers of large data, and send tasks whose inputs have arrived.

        Other methods only plan transfers and queue tasks, so the controller must call this
        afterwards. It also continues to copy results off the hosts that are leaving.
        """
        changed: list[str] = []
        if self.locations.actions:
            changed = self.transfers.perform()
            self._log_held()
        self.staging.advance(changed)
        self.inputs.gathering.advance(changed, self._space.has_room)
        if self.hand_over.is_active and not self.locations.has_transfers:
            self.hand_over.advance()

    def expect_depot(self, engine: Session) -> None:
        """Expect the depot of a new engine: the process that serves its host's large data.

        The depot may connect later than the engine. Registering it now lets large inputs wait
        for it instead of passing through the controller. It is given up if it does not connect
        in time.
        """
        if engine.depot:
            self.locations.site(engine.depot, "depot", engine.peer.host)

    def want(self, input_id: TaskId, task_id: TaskId) -> None:
        """Keep the result of the task `input_id`, because the task `task_id` needs it.

        If that result is being computed on another host, its engine is told to leave it there.
        """
        sites = self.locations.sites
        if len(sites) > 1 and input_id not in self.inputs.wanted:
            batch = self._scheduler.tasks.find(input_id)
            if batch is not None and batch.engine_id is not None:
                engine = self._sessions.by_engine[batch.engine_id]
                is_told = batch.options is not None and batch.options.keep  # and more strictly
                if engine.depot in sites and _may_stay(batch.options) and not is_told:
                    engine.control.put(
                        KeepResults(session_of(input_id), number_of(input_id), 1)
                    )
        self.inputs.want(input_id, task_id)

    def mark_results(self, stage: Stage, placed: PlaceBatch, work: Work) -> None:
        """Tell an engine, before it gets these tasks, which results must stay on its host.

        These are large results that other tasks need as inputs, that the user wants kept there,
        or that replace lost ones. They then need not travel through the controller.
        """
        if stage.depot is None or not _may_stay(work.options):
            return
        client, number, wanted = placed.session_id, placed.number, self.inputs.wanted
        is_required = work.options is not None and work.options.keep
        if is_required or RERUN_MARK in client:
            stage.put(KeepResults(client, number, placed.count, is_required))
        elif wanted:
            for task_id in filter(wanted.__contains__, placed.task_ids()):
                stage.put(KeepResults(client, number_of(task_id), 1))

    def check_timers(self, now_s: float, *, is_restoring: bool) -> None:
        """Do the periodic upkeep of the large results and arguments that stay on hosts.

        While `is_restoring` after a controller restart, the results of absent clients are not
        freed.
        """
        if now_s < self._timers_s:
            return
        self._timers_s = now_s + TIMERS_PERIOD_S
        self.transfers.check_timers(now_s, is_restoring=is_restoring)
        if not is_restoring:
            self.transfers.owners.check_timers(now_s, self._is_needed)
        self.staging.check_timers()
        for task_id in self.staging.waiting_tasks():
            self._later(InputsAwaited(task_id, TIMERS_PERIOD_S))
        for stage in self.staging.stages.values():
            self._let_others_pass(stage)
        self._space.check_timers(now_s)
        self.hand_over.advance()

    def _let_others_pass(self, stage: Stage) -> None:
        """Take back a task that waits for its large inputs, if short tasks wait behind it.

        Otherwise its engine, whose queue is `stage`, would be idle for the whole transfer. The
        task is scheduled again, and its transfers go on. Tasks that would fetch or keep more
        data do not pass it.
        """
        roster, first = self._scheduler.roster, stage.waiting[0] if stage.waiting else None
        engine = roster.by_session.get(stage.engine.id)
        if first is None or engine is None or not isinstance(first.message, RunTask):
            return
        first.waited_s += TIMERS_PERIOD_S
        task = engine.current
        if task is None or task.id != first.message.task_id or first.waited_s < YIELD_S:
            return
        if engine.recall_count or task.options is None or not task.options.inputs:
            return
        lanes = [lane for lane in engine.lanes if not lane.needs.is_planned]
        heads = [lane.queue.head() for lane in lanes if engine.takes_tasks]
        for other in filter(None, [task.behind, engine.direct.head(), *heads]):
            moves_data = other.options and (other.options.inputs or other.options.keep)
            is_brief = (roster.duration_s(other.digest) or 0.0) <= BRIEF_S
            if is_brief and not moves_data and other.priority >= task.priority:
                self._later(InputLost(task.id, first.message.run))
                return

    def _is_needed(self, task_id: TaskId) -> bool:
        is_awaited = task_id in self.inputs.wanted and task_id not in self.inputs.values
        return is_awaited or task_id in self._scheduler.tasks

    def loads(self) -> list[HostLoad]:
        """Return how much large data each host holds, has sent and has received."""
        return [
            HostLoad(
                site.host,
                len(site.values),
                site.held_bytes,
                (measured := self.transfers.measured.get(site.id, _UNMEASURED)).spilled_bytes,
                measured.memory_bytes_max,
                site.arriving_bytes,
                site.received_bytes,
                site.sent_bytes,
                site.relayed_bytes,
            )
            for site, _ in self.transfers.depots()
        ]

    # -- for timelines -----------------------------------------------------------------------

    def log(self) -> DataLog:
        """Return the latest transfers of large data, and the bytes that hosts held over time.

        Only the running controller has it; the history does not.
        """
        return DataLog(list(self._past), list(self._held))

    def _log_transfer(self, depot: Session, ended: FetchEnded) -> None:
        value = self.locations.values.get(ended.key)
        transfer = None if value is None else value.arriving.get(depot.depot)
        if value is not None and transfer is not None and transfer.source is not None:
            hosts, now_s = (transfer.source.host, transfer.target.host), self._unix_time_s()
            times_s = (now_s - ended.seconds, now_s)
            past = PastTransfer(
                value.task_id, value.nbytes, *hosts, *times_s, transfer.is_direct
            )
            self._past.append(past)

    def _log_held(self) -> None:
        before, self._held_bytes = self._held_bytes, Counter()
        for site, _ in self.transfers.depots():
            self._held_bytes[site.host] += site.held_bytes
        for host in before | self._held_bytes:
            if before[host] != self._held_bytes[host]:
                self._held.append((self._unix_time_s(), host, self._held_bytes[host]))


def _may_stay(options: TaskOptions | None) -> bool:
    """Return whether a task's large result may stay on the host that has computed it.

    It is not allowed for a map with ``save_as=``, because the controller must write those
    results to its disk.
    """
    return options is None or options.saved is None
