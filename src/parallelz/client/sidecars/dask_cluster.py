"""dask on the hosts of engines, for `Client.become_dask`.

Connections of dask are encrypted, with keys that exist only in the memory of its processes.
Otherwise everybody in the network of the engines could run code there.
"""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Mapping
from functools import partial
from typing import Any

from parallelz.client import engines
from parallelz.client.engines import Targets, is_all
from parallelz.client.sidecars.group import Sidecars, chosen_engines
from parallelz.client.wire.connection import Connection

SIDECAR = "parallelz.sidecars.dask_node"
CONNECT_TIMEOUT_S = 30.0
CONNECT_PERIOD_S = 3.0  # then check whether dask is still running

DaskClient = Any
"""A `distributed.Client`, whose package may be missing."""


class DaskCluster:
    """A dask scheduler and its workers, which run alongside engines until they are stopped."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._sidecars: Sidecars | None = None
        self._security: object = None
        self._address = ""
        self._client: DaskClient = None

    def start(
        self,
        targets: Targets,
        port: int,
        scheduler_args: Mapping[str, object],
        worker_args: Mapping[str, object],
        *,
        nanny: bool,
    ) -> DaskClient:
        """Start dask beside the engines unless it is running, and return a dask client.

        `Client.become_dask` describes the parameters.
        """
        found = self._connected()
        if found is not None:
            return found
        self._connection.check_open()
        self.stop()
        scheduler = {"port": port, "security": _security(scheduler_args), **scheduler_args}
        self._security = scheduler["security"]
        chosen = chosen_engines(self._connection, targets)
        present = self._connection.ledger.engines.values()
        counts = Counter(each.peer.host_id for each in present)
        self._sidecars = sidecars = Sidecars(self._connection, "dask", ["distributed"])
        try:
            self._address = sidecars.lead(
                SIDECAR, ("Scheduler", 1, scheduler), sidecars.reachable(chosen)
            )
            worker = {"scheduler_ip": self._address, "security": self._security, **worker_args}
            kind = "Nanny" if nanny else "Worker"
            wanted = []
            for each in chosen:
                options = {"name": int(each.engine_id), **worker}
                wanted.append(((kind, counts[each.peer.host_id], options), [each]))
            sidecars.start(SIDECAR, wanted)
            return self._connected()
        except BaseException:
            self.stop()
            raise

    def _connected(self) -> DaskClient:
        """Return a `distributed.Client`: the previous one, unless the user has closed it.

        Return None if dask is not running, for example because the user has shut it down.
        """
        give_up_s = time.monotonic() + CONNECT_TIMEOUT_S
        while self._sidecars is not None and self._sidecars.are_alive:
            import distributed

            if self._client is not None and self._client.status == "running":
                return self._client
            try:
                self._client = distributed.Client(
                    self._address, security=self._security, timeout=CONNECT_PERIOD_S
                )
                self._sidecars.at_end.append(partial(_close, self._client))
            except OSError:
                if time.monotonic() > give_up_s:
                    raise
        return None

    def stop(self, targets: Targets = None) -> None:
        """Stop the dask workers beside these engines; if none would remain, stop dask."""
        client = None if is_all(targets) else self._connected()
        if client is not None:
            names = [int(each) for each in engines.resolve_to_list(self._connection, targets)]
            # dask lists only a few workers by default, in some versions. It also refuses to
            # retire the last ones if they hold data.
            workers = client.scheduler_info(n_workers=-1)["workers"].values()
            if any(worker["name"] not in names for worker in workers):
                client.retire_workers(names=names, close_workers=True)
                return
        if self._sidecars is not None:
            self._sidecars.close()
            self._sidecars = self._client = None


def _close(client: DaskClient) -> None:
    """Close a `distributed.Client` with its logger disabled.

    If the dask scheduler has already exited, closing would otherwise log an error that the user
    need not act on.
    """
    logger = logging.getLogger("distributed.client")
    was_disabled, logger.disabled = logger.disabled, True
    try:
        client.close()
    finally:
        logger.disabled = was_disabled


def _security(scheduler_args: Mapping[str, object]) -> object:
    """Return new temporary TLS keys for the connections of a dask cluster.

    If `scheduler_args` have "security" or "protocol", the user's choice applies instead.
    """
    try:
        from distributed import Security
    except ImportError as error:
        raise ImportError("dask is missing: pip install distributed cryptography") from error
    if {"security", "protocol"} & {*scheduler_args}:
        return scheduler_args.get("security")
    try:
        return Security.temporary()
    except ImportError as error:
        raise ImportError(
            "dask needs cryptography for encrypted connections: pip install cryptography."
            " Without it, everybody in the network of the engines could run code as you. If"
            " that is no danger: rc.become_dask(scheduler_args={'protocol': 'tcp'})"
        ) from error
