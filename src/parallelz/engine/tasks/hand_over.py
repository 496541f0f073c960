"""Delivers the last results of an engine whose supervisor is gone."""

from __future__ import annotations

import time

from parallelz import settings
from parallelz.engine.tasks.results import Results
from parallelz.protocol.messages import Refused, StopEngine
from parallelz.protocol.roles import ToEngine
from parallelz.transport.peer import PeerLink, PeerPoller
from parallelz.transport.sockets import Waker


def hand_over(
    results: Results, control: PeerLink[ToEngine], poller: PeerPoller, waker: Waker
) -> None:
    """Wait until a controller has recorded all results.

    Without a supervisor, nobody else can report them. The controller may be restarting.
    """
    count = control.put_count
    give_up_s = time.monotonic() + settings.HAND_OVER_S
    while results.unsettled() and control.acknowledged_count < count:
        control.flush()
        now_s = time.monotonic()
        due_s = min(control.tick(now_s), give_up_s)
        if now_s >= give_up_s:
            return
        if waker in poller.poll(due_s - now_s):
            waker.drain()
        if any(isinstance(said, StopEngine | Refused) for said, _ in control.receive()):
            return
