"""Ray on the hosts of engines, for `Client.become_ray`."""

from __future__ import annotations

import os
import secrets
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping
from typing import Any

from parallelz.client.engines import Targets
from parallelz.client.sidecars.group import Sidecars, chosen_engines
from parallelz.client.wire.connection import Connection
from parallelz.errors import ClusterError
from parallelz.protocol.messages import EngineInfo
from parallelz.sidecars.ray_node import RayNode
from parallelz.transport.sockets import host_id

SIDECAR = "parallelz.sidecars.ray_node"
JOIN_TIMEOUT_S = 60.0
TOKEN = "RAY_AUTH_TOKEN"
"""The variable with the secret that connections of Ray must show."""

RayContext = Any
"""What ``ray.init`` returns. Its package may be missing."""


class RayCluster:
    """Starts and stops a Ray cluster on the engines' hosts, for `Client.become_ray`.

    Each host gets one Ray node, so users can run Ray code on the computers that they already
    have. The client's process is Ray's driver, and needs a node on its own host, too.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._sidecars: Sidecars | None = None
        self._context: RayContext = None

    def start(self, targets: Targets, init_args: Mapping[str, object]) -> RayContext:
        """Start Ray on the hosts of the engines `targets`, and connect this program to it.

        If Ray is already running, return the earlier context.
        """
        if self._sidecars is not None and self._sidecars.are_alive:
            return self._context
        self._connection.check_open()
        self.stop()
        try:
            import ray
        except ImportError as error:
            raise ImportError("Ray is missing: pip install ray") from error
        if ray.is_initialized():
            raise ClusterError(
                "this program uses another Ray already; call ray.shutdown() first"
            )
        chosen = chosen_engines(self._connection, targets)
        self._sidecars = Sidecars(self._connection, "Ray", ["ray"])
        self._sidecars.at_end.append(_use_own_token())
        try:
            address, count = self._start_nodes(self._sidecars, chosen)
            self._context = ray.init(address, **init_args)
            _wait_for_nodes(count)
        except BaseException:
            self.stop()
            raise
        return self._context

    def _start_nodes(self, sidecars: Sidecars, chosen: list[EngineInfo]) -> tuple[str, int]:
        """Start one Ray node on each host of the `chosen` engines, and on the client's host.

        The first is the head, which the others join. Return its address, for ``ray.init``, and
        the number of nodes to wait for. That leaves out nodes that start later because their
        engines are busy.
        """
        hosts: defaultdict[str, list[EngineInfo]] = defaultdict(list)
        for each in chosen:
            hosts[each.peer.host_id].append(each)
        present = self._connection.ledger.engines.values()
        counts = Counter(each.peer.host_id for each in present)
        given = {
            name: os.environ[name] for name in (TOKEN, "RAY_AUTH_MODE") if name in os.environ
        }

        def node(head: str, host: str) -> RayNode:
            return RayNode(head, given, len(hosts[host]) / counts[host] if host in hosts else 0)

        able = sidecars.reachable(chosen)
        first = (sidecars.free(able) or able)[0].peer.host_id
        address = sidecars.lead(SIDECAR, node("", first), hosts[first])
        others = [(node(address, host), hosts[host]) for host in hosts if host != first]
        sidecars.start(SIDECAR, others)
        if host_id() not in hosts:
            sidecars.start_here(SIDECAR, node(address, host_id()), able)
        return address, len({*hosts, host_id()}) - sidecars.late_count

    def stop(self) -> None:
        """Disconnect this program from Ray, and stop the nodes that `start` has started."""
        if self._sidecars is not None:
            self._sidecars.close()
            self._sidecars = None


def _use_own_token() -> Callable[[], None]:
    """Set a new Ray token in this process; return a function that disconnects from Ray.

    A token that the user has set is meant for other Ray clusters, so that function restores it.
    """
    users = os.environ.get(TOKEN)
    os.environ[TOKEN] = secrets.token_hex(32)
    _forget_token()

    def leave() -> None:
        import ray

        ray.shutdown()
        os.environ.pop(TOKEN, None)
        if users is not None:
            os.environ[TOKEN] = users
        _forget_token()

    return leave


def _wait_for_nodes(count: int) -> None:
    import ray

    give_up_s = time.monotonic() + JOIN_TIMEOUT_S
    while (found := sum(node["Alive"] for node in ray.nodes())) < count:
        if time.monotonic() > give_up_s:
            raise ClusterError(
                f"only {found} of {count} hosts have joined Ray within {JOIN_TIMEOUT_S:g} s;"
                " the logs of the engines say more"
            )
        time.sleep(0.1)


def _forget_token() -> None:
    """Clear Ray's cached authentication token, so that it reads the environment again.

    Ray otherwise reads the token only once per process, and would present an outdated one to
    the next Ray cluster that this program starts.
    """
    from ray import _raylet

    loader: Any = getattr(_raylet, "AuthenticationTokenLoader", None)
    if loader is not None:
        loader.instance().reset_cache()
