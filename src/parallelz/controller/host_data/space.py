"""Makes room on hosts: spare copies go first, and then results move to other hosts.

An engine whose result does not fit waits, and asks again until it fits or is told to give up.
So it starts no other task meanwhile, and the controller need not remember who is waiting.
"""

from __future__ import annotations

import math

from parallelz.controller.host_data.staging import Staging
from parallelz.controller.host_data.transfers import Transfers
from parallelz.controller.links.sessions import Session
from parallelz.protocol.transfers import FetchEnded, KeepResults, RoomWanted
from parallelz.scheduler.locations import Site

PERIOD_S = 1.0
DROP_S = 2.0  # how long a depot may take to delete copies
CROWDED_SHARE = 0.5  # of the limit of a host's memory; beyond it, idle spare copies are dropped


class HostSpace:
    """Frees room for large results on hosts, by deleting spare copies and moving values."""

    def __init__(self, transfers: Transfers, staging: Staging) -> None:
        self._transfers = transfers
        self._locations = transfers.locations
        self._staging = staging
        self._dropped_s: dict[str, float] = {}  # when copies were last dropped, by site
        self._now_s = self._due_s = 0.0

    def _drop_spares(self, site: Site, needed: set[str]) -> bool:
        is_dropped = self._locations.drop_spares(site, needed)
        if is_dropped:
            self._dropped_s[site.id] = self._now_s
        return is_dropped

    def answer(self, engine: Session, wanted: RoomWanted) -> None:
        """Try to make room on an engine's host for a large result that does not fit there."""
        site = self._locations.sites.get(engine.depot)
        may_wait = self._locations.is_recovering
        if site is not None:
            # Or two full hosts would take the room that they make from each other.
            site.full_bytes = site.load_bytes - wanted.nbytes
            needed = self._staging.needed_keys(site)
            may_wait |= (
                self._drop_spares(site, needed)
                or self._locations.pass_on(site, wanted.nbytes, needed)
                or self._now_s < self._dropped_s.get(site.id, -math.inf) + DROP_S
            )
        engine.control.put(
            KeepResults(
                wanted.session_id, wanted.number, 1, is_required=True, is_hopeless=not may_wait
            )
        )

    def fetch_again(self, depot: Session, ended: FetchEnded) -> None:
        """Retry a transfer that failed because its host was full, if copies there can go.

        Only copies that other hosts have, too, are deleted.
        """
        site = self._locations.sites.get(depot.depot)
        value = self._locations.values.get(ended.key)
        if site is None or value is None or site.id not in value.arriving:
            return
        if self._drop_spares(site, self._staging.needed_keys(site)):
            self._locations.evict(value, site)
            self._locations.want(value, site)  # with a new number, so the report is ignored

    def has_room(self, site: Site, nbytes: int) -> bool:
        """Return whether a host can take more bytes, and is still far from having to spill."""
        return (
            not self._is_crowded(site, nbytes) and site.load_bytes + nbytes <= site.full_bytes
        )

    def _is_crowded(self, site: Site, more_bytes: int = 0) -> bool:
        measured = self._transfers.measured.get(site.id)
        if measured is None or measured.spilled_bytes:
            return True
        return site.load_bytes + more_bytes > CROWDED_SHARE * measured.memory_bytes_max

    def check_timers(self, now_s: float) -> None:
        """Drop the spare copies that no task needs from hosts that may soon have to spill."""
        self._now_s = now_s
        if now_s < self._due_s:
            return
        self._due_s = now_s + PERIOD_S
        self._dropped_s = {k: s for k, s in self._dropped_s.items() if now_s < s + DROP_S}
        for site in map(self._locations.sites.__getitem__, self._transfers.measured):
            if self._is_crowded(site):
                inputs = {value.key for value in self._locations.results.values()}
                self._drop_spares(site, inputs | self._staging.needed_keys(site))
