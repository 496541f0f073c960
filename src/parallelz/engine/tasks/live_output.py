"""Sends what the running task has printed so far, and the changes of its widgets."""

from __future__ import annotations

import math
import time

from parallelz.protocol.roles import ToEngine
from parallelz.transport.peer import PeerLink
from parallelz.transport.sockets import Waker
from parallelz.worker.output.capture import output
from parallelz.worker.widgets.relay import relay

LIVE_PERIOD_S = 0.1  # how long the output of a running task is collected before it is sent
LIVE_KEPT_MAX = 50  # unacknowledged envelopes; beyond this, no live output is sent
LIVE_KEPT_BYTES_MAX = 4 * 1024 * 1024  # the same in bytes, so that a flood cannot clog the link


class LiveSender:
    """Collects a running task's output for a moment, and then sends it to the controller.

    Parameters
    ----------
    waker
        Wakes the I/O thread, which calls `tick` at `due_s`.
    """

    def __init__(self, control: PeerLink[ToEngine], waker: Waker) -> None:
        self._control = control
        self._waker = waker
        self._has_news = False
        self.due_s = math.inf

    def send_soon(self) -> None:
        """Send the task's new output now, without waiting for more; called from any thread."""
        self.due_s = 0.0
        self._waker.wake()

    def note(self) -> None:
        """Record that a task has new output; called from any thread."""
        self._has_news = True
        if self.due_s == math.inf:
            self._waker.wake()

    def tick(self) -> None:
        """Send the running task's new output and widget changes to the controller, if due.

        Output waits longer while too much is unacknowledged, so that a flood cannot clog the
        connection.
        """
        now_s = time.monotonic()
        if self._has_news:
            self._has_news = False
            self.due_s = min(self.due_s, now_s + LIVE_PERIOD_S)
        if now_s < self.due_s:
            return
        sender = self._control.sender
        if sender.kept_count > LIVE_KEPT_MAX or sender.kept_bytes > LIVE_KEPT_BYTES_MAX:
            self.due_s = now_s + LIVE_PERIOD_S
            return
        self.due_s = math.inf
        for changed in relay.take() if relay.has_news else ():
            self._control.put(changed)
        live = output.take_live()
        if live is not None:
            self._control.put(live)
