"""Polls the load of a cluster, and tolerates an unreachable controller."""

from __future__ import annotations

from functools import partial

import msgspec

from parallelz.client.wire.connection import Connection
from parallelz.protocol.answers import Overview, content_of
from parallelz.protocol.messages import AskState


class OverviewPoller:
    """Asks how busy a cluster is, without ever waiting for long.

    There is only one open request at a time, so that a controller that was unreachable does not
    have to answer many old ones.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._asked: int | None = None

    def poll(self, timeout_s: float) -> Overview | None:
        """Return the answer of the controller, or None if it takes too long.

        Raises
        ------
        ClusterError
            If the cluster was stopped, so that no answer will ever arrive.
        """
        if self._asked is None:
            self._asked = self._connection.ask(lambda number: AskState(number, "overview"))
        request_id = self._asked
        if not self._connection.wait(
            partial(self._connection.has_reply, request_id), timeout_s
        ):
            return None
        self._asked = None
        reply, buffers = self._connection.take_reply(request_id)
        return msgspec.msgpack.decode(content_of(reply, buffers), type=Overview)
