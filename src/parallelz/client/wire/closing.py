"""Closes the parts of a connection, also if the program has dropped its client."""

from __future__ import annotations

import contextlib

from parallelz.client.wire.callbacks import CallbackThread
from parallelz.client.wire.pump import Pump
from parallelz.transport.pool import Sharing
from parallelz.transport.tunnel import Tunnel


def close_all(
    pump: Pump, callbacks: CallbackThread, sharing: Sharing, tunnel: Tunnel | None
) -> None:
    """Deliver what was submitted, then release everything."""
    with contextlib.ExitStack() as rest:  # even if Ctrl-C ends the wait below
        if tunnel is not None:
            rest.callback(tunnel.close)
        rest.callback(sharing.close)
        pump.close()
        callbacks.close()
