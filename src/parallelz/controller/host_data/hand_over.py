"""Delays the departure of a host until its large results have been copied elsewhere.

A host leaves when all its engines are being drained, or its depot says so. Its engines are
released only after the hand-over, because their launcher may then end the whole job.
"""

from __future__ import annotations

import logging

from parallelz.controller.history.spill import SpilledArguments
from parallelz.controller.host_data.transfers import Transfers
from parallelz.controller.links.sessions import Session, Sessions
from parallelz.ids import EngineId
from parallelz.options.values import size_text
from parallelz.protocol.messages import Notice, StopEngine
from parallelz.scheduler.locations import Site
from parallelz.scheduler.roster import Roster

logger = logging.getLogger(__name__)


class HandOver:
    """Copies the large results of hosts that are leaving, and then lets these hosts go.

    Parameters
    ----------
    bytes_max
        How much the controller takes over if no other depot has room.

    Attributes
    ----------
    is_active
        Whether `advance` must be called when values have changed.
    """

    def __init__(
        self,
        roster: Roster,
        sessions: Sessions,
        transfers: Transfers,
        spilled: SpilledArguments,
        bytes_max: int,
    ) -> None:
        self._roster = roster
        self._sessions = sessions
        self._transfers = transfers
        self._spilled = spilled
        self._bytes_max = bytes_max
        self._drained: dict[EngineId, Session] = {}  # engines that have nothing left to do
        self._told: set[tuple[str, str]] = set()  # sessions of depots, and their states
        self.is_active = False

    def release(self, engine_id: EngineId) -> None:
        """Tell a drained engine to end, as soon as its host has nothing to hand over."""
        self._drained[engine_id] = self._sessions.by_engine[engine_id]
        self.advance()

    def advance(self) -> None:
        """Continue to copy large results off the hosts that are leaving the cluster."""
        depots = self._transfers.depots()
        for site, peer in depots:
            engines = self._roster.by_site.get(site.id, [])
            are_drained = all(each.is_draining or each.is_dismissed for each in engines)
            site.is_leaving = peer.is_dismissed or (bool(engines) and are_drained)
        leaving = [(site, peer) for site, peer in depots if site.is_leaving]
        busy = {site.id for site, peer in leaving if not self._hand_over(site, peer)}
        for engine_id, engine in list(self._drained.items()):
            if engine.depot not in busy:
                del self._drained[engine_id]
                engine.control.put(StopEngine("it was drained"))
        self.is_active = bool(leaving)
        if not leaving:
            self._told.clear()

    def _hand_over(self, site: Site, peer: Session) -> bool:
        """Continue to copy a leaving host's results elsewhere; return whether all are safe."""
        state = self._transfers.locations.hand_over(site, self._bytes_max)
        errors = {
            self._spilled.keep_result(value.key, self._transfers.bytes[value.key].buffers[0])
            for value in self._transfers.locations.left_to_controller(site)
            if not self._transfers.is_shared(value.key)
        }
        error = next(filter(None, errors), "")
        if error:
            state = "full"
        elif state == "done" and None in errors:
            state = "busy"
        # Its last engines may still report results.
        may_end = peer.is_dismissed and site.id not in self._roster.by_site
        if (peer.id, state) in self._told:
            return state == "done"
        if state == "done" and may_end:
            self._told.add((peer.id, state))
            peer.control.put(StopEngine("its values are safe"))
        elif state == "full":
            self._told.add((peer.id, state))
            text = (
                f"the host {site.host} cannot leave yet, because nobody has room for the"
                f" {size_text(site.held_bytes)} of results that it holds. Start engines on"
                " another host, or drop the results that you no longer need"
            )
            text += error and f" (the controller cannot write them to its disk: {error})"
            logger.warning("! %s", text)
            self._sessions.tell_clients(Notice(text))
        return state == "done"
