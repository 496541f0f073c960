"""Carries out what `scheduler.locations` decides: asks depots and clients, and relays pieces.

The controller is a site itself. It has the large arguments that several engines need, and it
fetches values for engines that have no depot, or whose depot has no room.
"""

from __future__ import annotations

import logging
import math
import secrets
from collections.abc import Callable, Hashable, Sequence

import msgspec

from parallelz.controller.history.spill import SpilledArguments
from parallelz.controller.host_data.owners import Owners
from parallelz.controller.links.sessions import Session, Sessions
from parallelz.controller.options import ControllerLimits
from parallelz.ids import SessionId, TaskId
from parallelz.options.values import size_text
from parallelz.protocol.buffers import Buffer, is_gone, new_block, size_of
from parallelz.protocol.held import (
    ValueBytes,
    first_marker,
    is_key,
    key_of,
    markers_for,
    owner_of,
)
from parallelz.protocol.messages import Message, Notice
from parallelz.protocol.transfers import (
    CopyLost,
    CopyResult,
    DepotLeaving,
    DepotMeasured,
    DepotOpened,
    Download,
    DropValues,
    FetchEnded,
    FetchValue,
    FromReader,
    HoldValues,
    Piece,
    ReadPiece,
    ReleaseResults,
    ResultLost,
    RoomWanted,
    piece_bytes,
)
from parallelz.scheduler.locations import (
    CONTROLLER,
    Changed,
    Drop,
    Fetch,
    Locations,
    Site,
    Value,
)
from parallelz.settings import PAYLOAD_BYTES_MAX

logger = logging.getLogger(__name__)

LINGER_S = 3.0
RETRY_PERIOD_S = 300.0  # after which unreachable and full depots are tried again

TransferMessage = (
    FromReader
    | DepotOpened
    | DepotMeasured
    | DepotLeaving
    | CopyResult
    | ReleaseResults
    | CopyLost
    | RoomWanted
)


class Transfers:
    """Carries out transfers of large values: sends orders to hosts, and relays their data.

    Attributes
    ----------
    bytes
        The copies that the controller has, by key.
    measured
        The latest report of each depot.
    recompute
        Called for a lost result that a client wants; returns whether its task runs again.
    """

    def __init__(
        self,
        locations: Locations,
        sessions: Sessions,
        limits: ControllerLimits,
        spilled: SpilledArguments,
    ) -> None:
        self.locations = locations
        self.owners = Owners(locations, sessions, limits.held_grace_s)
        self.bytes: dict[str, ValueBytes] = {}
        self.measured: dict[str, DepotMeasured] = {}
        self.recompute: Callable[[TaskId], bool] = lambda _: False
        self._sessions = sessions
        self._limits = limits
        self._spilled = spilled
        self._peers: dict[str, Session] = {}  # by site
        self._away_s: dict[str, float] = {}  # since when, by site
        self._shared: dict[int, tuple[Value, list[bytes]]] = {}  # by the id of the buffers
        self._downloads: dict[str, tuple[Download, memoryview]] = {}
        self._lingering: dict[Value, float] = {}  # until when; 0: not timed yet
        self._recovered_s = self._retry_s = 0.0

    def share(
        self, buffers: Sequence[Buffer], holder: Hashable
    ) -> tuple[Value, list[bytes]] | None:
        """Register large buffers of the controller as a value that hosts can fetch.

        Return the value, and the markers to send instead of the buffers; None if they are too
        small or cannot be shared. The value is kept until `holder` releases it.
        """
        known = self._shared.get(id(buffers))
        if known is not None and self.locations.values.get(known[0].key) is known[0]:
            known[0].holders[holder] = None
            return known
        if first_marker(buffers) is not None:
            return None  # it is a value already, although thousands of markers are large, too
        if sum(map(size_of, buffers)) <= PAYLOAD_BYTES_MAX or any(map(is_gone, buffers)):
            return None
        key = key_of("shared", secrets.token_hex(16))
        markers = markers_for(key, buffers)
        self.bytes[key] = ValueBytes(buffers)  # so that no other object gets their id
        here = self.locations.controller
        value = self.locations.hold(key, markers[0].value_bytes, holder, here)
        known = self._shared[id(buffers)] = value, [marker.encode() for marker in markers]
        return known

    def linger(self, values: list[Value]) -> None:
        """Keep shared values on their hosts for a while, where the next engine can get them.

        This is for the large data of a function. Without it, each engine of a host that gets
        the function a little later would cause another transfer.
        """
        for value in values:
            value.holders[self], self._lingering[value] = None, 0.0

    def _release_lingering(self, now_s: float) -> None:
        for value, until_s in list(self._lingering.items()):
            if not until_s or value.arriving:
                self._lingering[value] = now_s + LINGER_S
            elif now_s >= until_s:
                del self._lingering[value]
                self.locations.release(value, self)

    def is_shared(self, key: str) -> bool:
        """Return whether the controller offers this value to hosts from its own buffers.

        Such a value is, for example, a large argument that several engines need. The controller
        has the original, so it must not delete it as a spare copy, and need not write it to the
        disk when a host leaves.
        """
        return key in self.bytes and id(self.bytes[key].buffers) in self._shared

    # -- messages --------------------------------------------------------------------------

    def handle(self, session: Session, message: TransferMessage) -> None:  # noqa: C901, PLR0912 - one arm for each message
        """Update who holds which values, or relay their data, as a peer's message says."""
        if isinstance(message, DepotOpened):
            session.depot = message.depot_id
        elif isinstance(message, ReleaseResults):
            self.owners.release(session.id, message.keys)
            return
        elif isinstance(message, CopyLost):
            self._lose(session, message)
            return
        site = self._site_of(session, message)
        if site is None:
            return
        match message:
            case ReadPiece():
                self._read(site, message)
            case Piece():
                self._deliver(message)
            case FetchEnded():
                self._note_unreachable(site, message)
                self.locations.fetch_ended(site, message)
            case DepotOpened():
                self._add_copies(site, message.values)
                self.locations.open(site, message.url)
            case HoldValues():
                self._add_copies(site, message.values)
            case DepotMeasured():
                self.measured[site.id] = message
            case DepotLeaving():
                session.is_dismissed = True
            case CopyResult():
                self._copy(site, session, message)
            case RoomWanted():
                pass  # `HostSpace` answers it

    def _site_of(self, session: Session, message: TransferMessage) -> Site | None:
        """Return the entry for the copies of values that a client or depot holds.

        Return None for a depot that a newer process has replaced.
        """
        if session.role == "client":
            site = self.locations.site(session.id, "client", session.peer.host)
        elif isinstance(message, DepotOpened):
            site = self.locations.site(session.depot, "depot", session.peer.host)
        else:
            is_current = self._peers.get(session.depot) is session
            return self.locations.sites[session.depot] if is_current else None
        self._peers[site.id] = session
        return site

    def _add_copies(self, site: Site, sizes: dict[str, int]) -> None:
        for key, nbytes in sizes.items():
            if site.kind == "client":
                self.owners.hold(SessionId(site.id), key, nbytes, site)
            elif is_key(key) and nbytes > 0:
                self.locations.add_reported_copy(self.owners.presume(key, nbytes), site)

    def _lose(self, peer: Session, lost: CopyLost) -> None:
        site, value = self.locations.sites.get(peer.depot), self.locations.values.get(lost.key)
        if site is None or value is None:
            return
        # An engine may have missed a spare copy, which is on its way again by now.
        if site.id in value.copies or (site.id in value.arriving and peer.role == "depot"):
            logger.warning("! %s has lost a value: %s", site.host, lost.cause)
            self.locations.lose_copy(value, site, lost.cause)

    def restore(self) -> None:
        """Register the results that an earlier controller left on disk as this one's copies."""
        for key, block in self._spilled.take_results():
            self.bytes[key] = ValueBytes([block])
            self._add_copies(self.locations.controller, {key: size_of(block)})

    def _note_unreachable(self, site: Site, ended: FetchEnded) -> None:
        if ended.obstacle == "unreachable":
            text = "= %s gets data through the controller, because %s"
            logger.info(text, site.host, ended.cause)
        elif ended.obstacle == "full":
            logger.warning("! %s has no room for a value: %s", site.host, ended.cause)

    def _copy(self, site: Site, client: Session, message: CopyResult) -> None:
        value = self.owners.hold(client.id, message.key, message.nbytes)
        value.task_id = message.task_id
        if site.id in value.arriving or site.id in value.copies:
            self.locations.evict(value, site)  # the client has given up the earlier copy
        if value.loss:
            self._fail_copy(site, value)
        self.locations.want(value, site)

    def _fail_copy(self, site: Site, value: Value) -> None:
        if not self.recompute(value.task_id):
            self._send(site, ResultLost(value.task_id, value.loss))

    # -- pieces ----------------------------------------------------------------------------

    def _read(self, reader: Site, question: ReadPiece) -> None:
        """Send `reader` a piece of a large value, or forward its request to the source.

        This serves transfers that go through the controller, because it has the value itself,
        fetches it, or relays it between two peers.

        If the transfer has no source now, the request is ignored, because a new order will
        follow.
        """
        value = self.locations.values.get(question.key)
        transfer = None if value is None else value.arriving.get(reader.id)
        if value is None or transfer is None or transfer.source is None:
            return
        if transfer.number != question.number:
            return
        if transfer.source is not self.locations.controller:
            self._send(transfer.source, msgspec.structs.replace(question, reader=reader.id))
        elif (held := self.bytes.get(value.key)) is not None:
            data = held.read(question.offset, piece_bytes(value.nbytes, question.offset))
            self._send(reader, Piece(value.key, question.offset, data))

    def _deliver(self, piece: Piece) -> None:
        if piece.reader == CONTROLLER:
            self._receive(piece)
        elif (reader := self.locations.sites.get(piece.reader)) is not None:
            self._send(reader, piece)

    def _fetch(self, order: FetchValue) -> None:
        """Begin or continue to download a large value into the controller's own memory.

        It asks for the value piece by piece. A later `order` for the same value continues that
        download from the source it names.
        """
        if order.key not in self._downloads:
            self._downloads[order.key] = Download(order), new_block(order.nbytes)
        download, _ = self._downloads[order.key]
        download.redirect(order)
        self._ask(download)

    def _ask(self, download: Download) -> None:
        for question in download.questions():
            self._read(self.locations.controller, question)

    def _receive(self, piece: Piece) -> None:
        if piece.key not in self._downloads:
            return
        download, block = self._downloads[piece.key]
        here, number = self.locations.controller, download.order.number
        if download.is_denied(piece):
            self.locations.fetch_ended(
                here, FetchEnded(piece.key, piece.number, 0.0, "missing")
            )
        elif download.accept(piece):
            block[piece.offset : download.received_bytes] = piece.data
            self._ask(download)
        if download.is_complete:
            del self._downloads[piece.key]
            self.bytes[piece.key] = ValueBytes([block])
            self.locations.fetch_ended(here, FetchEnded(piece.key, number))

    # -- what the scheduler decides --------------------------------------------------------

    def perform(self) -> list[str]:  # noqa: C901 - one arm for each action
        """Carry out the transfers and deletions that `Locations` has planned.

        Return the keys of the values whose copies have changed.
        """
        changed: list[str] = []
        dropped: dict[Site, list[str]] = {}
        while actions := self.locations.actions:
            self.locations.actions = []
            for action in actions:
                match action:
                    case Fetch(site, order) if site.kind == "controller":
                        self._fetch(order)
                    case Fetch(site, order):
                        if site in dropped:  # it may have been told to drop the same value
                            self._send(site, DropValues(dropped.pop(site)))
                        self._send(site, order)
                    case Drop(site, key) if site.kind == "controller":
                        self._forget(key)
                    case Drop(site, key) if site.kind == "depot":
                        dropped.setdefault(site, []).append(key)
                    case Changed(value, failed):
                        changed.append(value.key)
                        for site in failed:
                            if site.kind == "client":
                                self._fail_copy(site, value)
                    case _:
                        pass  # a client drops its copies itself
        for site, keys in dropped.items():
            self._send(site, DropValues(keys))
        return changed

    def _forget(self, key: str) -> None:
        self._downloads.pop(key, None)
        self._spilled.drop_result(key)
        held = self.bytes.pop(key, None)
        if held is not None:
            self._shared.pop(id(held.buffers), None)

    def _send(self, site: Site, message: Message) -> None:
        if (session := self._peers.get(site.id)) is not None:
            session.control.put(message)

    # -- sites that come and go --------------------------------------------------------------

    def depots(self) -> list[tuple[Site, Session]]:
        """Return the connected processes that serve the large data of their hosts."""
        sites = self.locations.sites
        return [
            (sites[name], peer) for name, peer in self._peers.items() if peer.role == "depot"
        ]

    def part(self, session: Session, reason: str, *, is_final: bool) -> None:
        """Forget the copies of large values at a client or a host whose session has ended.

        Values without another copy are lost, and `reason` explains that to users. `is_final`
        means that the peer will certainly not return, so the results held for a client can be
        freed.
        """
        if session.role == "client" and is_final:
            self.owners.part(session.id)
        site_id = session.id if session.role == "client" else session.depot
        if self._peers.get(site_id) is session:
            self._close(self.locations.sites[site_id], reason)

    def _close(self, site: Site, reason: str) -> None:
        for known in (self._peers, self._away_s, self.measured):
            known.pop(site.id, None)
        values = list(site.values.values()) if site.is_leaving else []
        self.locations.close(site, f"was lost with the host {site.host} ({reason})")
        if not (lost := [value for value in values if value.loss]):
            return
        nbytes = size_text(sum(value.nbytes for value in lost))
        text = (
            f"the host {site.host} was stopped before it had handed over {nbytes} of results,"
            " which are lost unless their tasks have retries. Drain hosts before you stop them,"
            " or increase Cluster.stop_grace_s"
        )
        logger.warning("! %s", text)
        owners = {owner_of(value.key) for value in lost}
        for client in filter(None, map(self._sessions.by_id.get, sorted(owners))):
            client.control.put(Notice(text, is_about_loss=True))

    def _forgive(self, now_s: float) -> None:
        """Forget after a while which hosts were unreachable or full, so they are tried again.

        Otherwise one failure would send their large data through the controller forever.
        """
        sites = self.locations.sites.values()
        if 0.0 < self._retry_s <= now_s:
            self._retry_s = 0.0
            for site in sites:
                site.unreachable.clear()
                site.full_bytes = math.inf
        elif not self._retry_s and any(s.unreachable or s.full_bytes < math.inf for s in sites):
            self._retry_s = now_s + RETRY_PERIOD_S

    def check_timers(self, now_s: float, *, is_restoring: bool) -> None:
        """Notice hosts and clients that have disconnected or returned, and replan transfers.

        A host whose depot does not connect in time is given up, with the data that it holds.
        """
        locations, grace_s = self.locations, self._limits.away_grace_s
        self.restore()
        self._forgive(now_s)
        self._release_lingering(now_s)
        if is_restoring:
            self._recovered_s = now_s + grace_s
        elif locations.is_recovering and now_s >= self._recovered_s:
            locations.end_recovery()
        for site in list(locations.sites.values()):
            peer = self._peers.get(site.id)
            if site is locations.controller or (peer and peer.control.routing_id is not None):
                self._away_s.pop(site.id, None)
                if site.is_away:
                    locations.open(site, site.url)
            elif not site.is_away:
                locations.suspend(site)
            elif peer is None and now_s >= self._away_s.setdefault(site.id, now_s) + grace_s:
                self._close(site, "its depot has not connected")
