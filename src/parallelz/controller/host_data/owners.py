"""Holds results on their hosts for clients, until these release them or are gone.

A depot may report a value that the controller does not know: after a restart, or if the message
about its task is late or was ignored. The controller then presumes that the client for which it
was computed needs it, and asks that client from time to time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from parallelz.controller.links.sessions import PAST_COUNT_MAX, Sessions
from parallelz.ids import SessionId, TaskId
from parallelz.protocol.held import owner_of, task_of
from parallelz.protocol.transfers import CheckResults
from parallelz.scheduler.locations import Locations, Site, Value
from parallelz.structures.lru import LRU

CHECK_PERIOD_S = 2.0


class Owners:
    """Tracks which large results each client still needs, so that hosts keep them.

    Parameters
    ----------
    grace_s
        How long to hold them for a client that was given up, but may return.
    """

    def __init__(self, locations: Locations, sessions: Sessions, grace_s: float) -> None:
        self._locations = locations
        self._sessions = sessions
        self._grace_s = grace_s
        self._held: dict[SessionId, dict[str, Value]] = {}
        self._presumed: dict[SessionId, dict[str, None]] = {}
        self._until_s: LRU[SessionId, float] = LRU(PAST_COUNT_MAX)  # of absent clients
        self._checked_s = 0.0

    def hold(self, client: SessionId, key: str, nbytes: int, site: Site | None = None) -> Value:
        """Keep a large value on its hosts until `client` releases it, and return it.

        The value is registered if `key` is new. If `site` is given, it has a complete copy.
        """
        value = self._locations.hold(key, nbytes, client, site)
        self._held.setdefault(client, {})[key] = value
        return value

    def presume(self, key: str, nbytes: int) -> Value:
        """Return the large value with this key, which a host has reported having.

        The client for which it was computed is presumed to need it, until that client says no.
        """
        known = self._locations.values.get(key)
        if known is not None and not known.task_id and known.holders:
            return known  # an argument, or presumed before
        owner = owner_of(key)
        if not owner:  # an argument that an earlier controller had shared
            self._until_s[owner] = 0.0
        if key not in self._held.get(owner, ()):
            self._presumed.setdefault(owner, {})[key] = None
        return self.hold(owner, key, nbytes)

    def release(self, client: SessionId, keys: Iterable[str]) -> None:
        """Note that a client no longer needs the large values with these keys."""
        held, presumed = self._held.get(client, {}), self._presumed.get(client, {})
        for key in keys:
            presumed.pop(key, None)
            if (value := held.pop(key, None)) is not None:
                site = self._locations.sites.get(client)
                self._locations.release(value, client)
                if site is not None and (client in value.copies or client in value.arriving):
                    self._locations.evict(value, site)
        if not held:
            self._held.pop(client, None)
        if not presumed:
            self._presumed.pop(client, None)

    def part(self, client: SessionId) -> None:
        """Note that a client has exited, so that its large results can be freed."""
        self._until_s.put(client, 0.0)

    def check_timers(self, now_s: float, is_needed: Callable[[TaskId], bool]) -> None:
        """Free the large results of clients that are gone, and ask others about doubtful ones.

        A result is doubtful if a host has reported it, and its client is only presumed to need
        it.

        Parameters
        ----------
        is_needed
            Returns whether a task is live, or live tasks are still waiting for its result.
        """
        is_due = now_s >= self._checked_s + CHECK_PERIOD_S
        if is_due:
            self._checked_s = now_s
        for client, held in list(self._held.items()):
            session = self._sessions.by_id.get(client)
            if session is None:
                if now_s >= self._until_s.setdefault(client, now_s + self._grace_s):
                    self.release(client, [key for key in held if not is_needed(task_of(key))])
                continue
            self._until_s.pop(client, None)
            is_there = session.control.routing_id is not None and not session.is_returning
            if is_due and is_there:
                keys = [k for k in self._presumed.get(client, ()) if not is_needed(task_of(k))]
                if keys:
                    session.control.put(CheckResults(keys))
