"""Large data on the hosts of engines: puts the controller's parts for it together.

Read `core.locations` first. `transfers` moves the bytes, `staging` lets tasks wait for them,
`inputs` and `owners` hold them for tasks and clients, `lineage` replaces lost ones, and
`hand_over` saves those of hosts that leave.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from parallelz.controller.hand_over import HandOver
from parallelz.controller.inputs import Inputs
from parallelz.controller.limits import ControllerLimits
from parallelz.controller.lineage import Lineage
from parallelz.controller.recording import Recording
from parallelz.controller.sessions import Session, Sessions
from parallelz.controller.staging import Stage, Staging
from parallelz.controller.transfers import TransferMessage, Transfers
from parallelz.controller.work import Work
from parallelz.core.events import Event, PlaceBatch
from parallelz.core.scheduler import Scheduler
from parallelz.ids import SessionId, TaskId, number_of, session_of
from parallelz.protocol.answers import HostLoad
from parallelz.protocol.held import RERUN_MARK
from parallelz.protocol.transfers import DepotLeaving, DepotMeasured, KeepResults

TIMERS_PERIOD_S = 0.2
_UNMEASURED = DepotMeasured(0, 0)


class HostData:
    """All that the controller does for values on other hosts.

    Parameters
    ----------
    later
        Gets events for the core, with their sources.
    submit
        Submits a rerun; see `Lineage`.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        sessions: Sessions,
        recording: Recording,
        limits: ControllerLimits,
        later: deque[tuple[Event, SessionId]],
        submit: Callable[[TaskId, Work], None],
    ) -> None:
        self._scheduler = scheduler
        self._sessions = sessions
        self._timers_s = 0.0
        self.locations = scheduler.board.locations
        self.transfers = transfers = Transfers(self.locations, sessions, limits)
        self.inputs = Inputs(sessions, recording, transfers, later.append)
        self.lineage = Lineage(sessions, transfers, self.inputs, submit)
        self.staging = Staging(
            transfers, sessions, lambda lost: later.append((lost, SessionId("")))
        )
        self.hand_over = HandOver(scheduler.roster, sessions, transfers, limits.peer_bytes_max)

    def begin_recovery(self, now_s: float) -> None:
        """Give depots time to report their values to this new controller."""
        self.locations.is_recovering = True
        self.transfers.check_timers(now_s, is_restoring=True)

    def handle(self, session: Session, message: TransferMessage) -> None:
        """Handle a message of a depot or a client."""
        self.transfers.handle(session, message)
        if isinstance(message, DepotLeaving):
            self.hand_over.advance()

    def advance(self) -> None:
        """Perform what has been decided about values, and send the tasks that can start."""
        self.transfers.perform()
        self.staging.advance()
        if self.hand_over.is_active:
            self.hand_over.advance()

    def expect_depot(self, engine: Session) -> None:
        """Wait for the depot of an engine that has joined, if it has one."""
        if engine.depot:
            self.locations.site(engine.depot, "depot", engine.peer.host)

    def want(self, input_id: TaskId, task_id: TaskId) -> None:
        """Keep a result for a task; if it is being computed on another host, keep it there."""
        if len(self.locations.sites) > 1 and input_id not in self.inputs.wanted:
            batch = self._scheduler.tasks.find(input_id)
            if batch is not None and batch.engine_id is not None:
                engine = self._sessions.by_engine[batch.engine_id]
                if engine.depot in self.locations.sites:
                    engine.control.put(
                        KeepResults(session_of(input_id), number_of(input_id), 1)
                    )
        self.inputs.want(input_id, task_id)

    def mark_results(self, stage: Stage, placed: PlaceBatch, work: Work) -> None:
        """Tell an engine, before it gets these tasks, which results must stay on its host."""
        if stage.depot is None:
            return
        client, number, wanted = placed.session_id, placed.number, self.inputs.wanted
        is_required = work.options is not None and work.options.keep
        if is_required or RERUN_MARK in client:
            stage.put(KeepResults(client, number, placed.count, is_required))
        elif wanted:
            for task_id in filter(wanted.__contains__, placed.task_ids()):
                stage.put(KeepResults(client, number_of(task_id), 1))

    def check_timers(self, now_s: float, *, is_restoring: bool) -> None:
        """Give up absent depots, and free what nobody needs any more."""
        if now_s < self._timers_s:
            return
        self._timers_s = now_s + TIMERS_PERIOD_S
        self.transfers.check_timers(now_s, is_restoring=is_restoring)
        if not is_restoring:
            self.transfers.owners.check_timers(now_s, self._is_needed)
        self.staging.check_timers()
        self.hand_over.advance()

    def _is_needed(self, task_id: TaskId) -> bool:
        is_awaited = task_id in self.inputs.wanted and task_id not in self.inputs.values
        return is_awaited or task_id in self._scheduler.tasks

    def loads(self) -> list[HostLoad]:
        """Return what each depot holds and has moved."""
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
