"""Sends the envelopes that wait on the controller's links, and acknowledgements."""

from __future__ import annotations

from parallelz.controller.history.recording import Recording
from parallelz.controller.links.sessions import Link, Sessions
from parallelz.protocol.envelope import pack
from parallelz.transport.host_router import MessageRouter
from parallelz.transport.link import ACK_DELAY_S, UNSENT_ACKS_MAX

PIECES_MAX = 256  # of large buffers in one turn; a single envelope may have more
ACK_CHECK_PERIOD_S = 0.002  # for each link that is checked, so that it costs next to nothing
HURRIED_BYTES_MIN = 64 * 1024  # of a first frame; a report of 4,096 tasks takes that
HURRIED_COUNT_MAX = 64  # of links, because each flush looks at them


class Outbox:
    """Sends the controller's queued messages and acknowledgements to its peers.

    Attributes
    ----------
    piece_count
        Pieces of large buffers sent in this turn. The controller resets it.
    ack_by_s
        When acknowledgements are sent on their own, if `Sessions.to_ack` has any.
    hurried
        Links that have sent a large envelope, and get their acknowledgements without delay.
        Otherwise, an engine with the shortest tasks would fill its crash log and pause.
    """

    def __init__(self, router: MessageRouter, sessions: Sessions, recording: Recording) -> None:
        self._router = router
        self._dirty, self._to_ack = sessions.dirty, sessions.to_ack
        self._pending_acks = recording.pending_acks
        self.piece_count = 0
        self.hurried: dict[Link, None] = {}
        self.ack_by_s = self._ack_check_s = 0.0

    def flush(self, now_s: float) -> None:
        """Send the messages that are queued for peers, and acknowledgements if they are due.

        Once many large buffers have been sent in this turn, further ones wait, so that they do
        not delay small messages.
        """
        if self._dirty:
            links = list(self._dirty)
            self._dirty.clear()
            for link in links:
                sender = link.sender
                if link.routing_id is not None and sender.waiting:
                    count = sender.waiting_piece_count
                    if count and self.piece_count > PIECES_MAX:
                        link.mark_dirty()  # small envelopes go first
                        continue
                    self.piece_count += count
                    self._router.send(link.routing_id, sender.take(link.receiver.take_ack()))
        for link in list(self.hurried) if self.hurried else ():
            self._send_ack(link, 1)
            if not self._pending_acks.is_holding(link):
                del self.hurried[link]
        if not self._to_ack:
            return
        if not self.ack_by_s:
            self.ack_by_s = now_s + ACK_DELAY_S
        if now_s >= self._ack_check_s or now_s >= self.ack_by_s:
            self._ack_check_s = now_s + ACK_CHECK_PERIOD_S * len(self._to_ack)
            self._send_acks(now_s)

    def _send_acks(self, now_s: float) -> None:
        """Send acknowledgements on their own if there are many, or if they have waited long.

        An acknowledgement normally travels with the next message to its peer. Without such
        traffic, the peer would have to keep its copies of the messages that it has sent.
        """
        is_due = now_s >= self.ack_by_s
        for link in list(self._to_ack):
            self._send_ack(link, 1 if is_due else UNSENT_ACKS_MAX)
            if is_due and not self._pending_acks.is_holding(link):
                del self._to_ack[link]
        if is_due:
            self.ack_by_s = now_s + ACK_DELAY_S if self._to_ack else 0.0

    def _send_ack(self, link: Link, count_min: int) -> None:
        if link.receiver.unsent_ack_count >= count_min and link.routing_id is not None:
            self._router.send(link.routing_id, [pack(0, link.receiver.take_ack(), [])])
