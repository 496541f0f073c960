"""Controls a cluster on another host, by way of its watcher there."""

from __future__ import annotations

import atexit
import logging
import secrets
import signal
import weakref
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, cast

import msgspec

from parallelz.client.client import Client
from parallelz.client.wire.connection import Connection
from parallelz.cluster.local import refuse_in_imports
from parallelz.cluster.orders import Order, Progress, Request, State
from parallelz.errors import ClusterError
from parallelz.launch.cluster_file import NoCluster
from parallelz.launch.config.files import read_configuration
from parallelz.launch.config.options import with_arguments
from parallelz.launch.launcher import EngineSet, LaunchedController
from parallelz.launch.names import ClusterOptions
from parallelz.launch.visitors import OnAnotherNode
from parallelz.transport.login.calls import Reply, encode
from parallelz.transport.login.script import Site
from parallelz.transport.login.visit import Visit
from parallelz.transport.tunnel import SSHServer

logger = logging.getLogger(__name__)

_FAR_END = "parallelz.cluster.watcher_access"
_OTHER_NODES = "parallelz.cluster.other_nodes"


class RemoteControl:
    """Controls a cluster on another host, with the same interface as `LocalControl`.

    It forwards the calls over SSH to the watcher, the process that runs the cluster on that
    host.

    Parameters
    ----------
    arguments
        Those of `Cluster`. The other host combines them with its configuration files.
    """

    def __init__(self, arguments: Mapping[str, Any], at_exit: Callable[[], object]) -> None:
        self._site = Site.of(*(arguments[name] for name in Site._fields))
        SSHServer.of(self._site.host)  # each mistake that shows here saves a login
        options = ClusterOptions(**with_arguments({}, arguments).get("Cluster", {}))
        if options.controller == "ssh":
            raise ClusterError(
                'give host or controller="ssh", not both: with host, the controller runs there'
            )
        self._arguments = msgspec.msgpack.decode(encode(arguments))
        self.profile_dir = Path(self._site.profile_dir)
        self.cluster_id = self._site.cluster_id
        self.shutdown_atexit = True
        self.n = options.n
        self._configured_timeout_s = options.engine_timeout
        self._assigned_timeout_s: float | None = None
        self.connections: list[Connection] = []
        self._at_exit = at_exit
        self._state = State()
        self._visit: Visit | None = None
        self._address = ""  # of the watcher; "": it is on another node

    def attach(self) -> None:
        """Take control of a cluster that is already running on the other host.

        It raises NoCluster if there is no such cluster.
        """
        # A running watcher has the configuration of the start, and does not read ours.
        given = read_configuration(None, given=self._arguments["config"] or {})
        self._assigned_timeout_s = given.get("Cluster", {}).get("engine_timeout")
        self._open(Order(self._arguments, attaches=True))
        if self._address:
            self.to_dict()

    # -- state ---------------------------------------------------------------------------------

    @property
    def site(self) -> Site:
        """The host, profile and cluster id with which clients find this cluster over SSH."""
        return self._site._replace(cluster_id=self.cluster_id)

    @property
    def socket_dir(self) -> str:
        """The cluster's socket directory, which distinguishes it from others with the same id.

        It is "" if the cluster is not known to be running.
        """
        return self._state.socket_dir

    @property
    def engine_timeout(self) -> float:
        """How many seconds to wait for the controller and the engines to become ready."""
        assigned_s = self._assigned_timeout_s
        return self._configured_timeout_s if assigned_s is None else assigned_s

    @engine_timeout.setter
    def engine_timeout(self, timeout_s: float) -> None:
        self._assigned_timeout_s = timeout_s

    def controller(self) -> LaunchedController | None:
        """Ask the other host for the controller's current state; return None if there is none.

        The result is a read-only copy of the launcher's attributes, such as `state` and `log`.
        """
        self.to_dict()
        return self.shown_controller()

    def shown_controller(self) -> LaunchedController | None:
        """Return the controller's state as the other host last reported it, or None.

        This does not use the network, so printing a `Cluster` never blocks on SSH.
        """
        return cast("LaunchedController | None", self._state.controller)

    def engine_sets(self) -> dict[str, EngineSet]:
        """Ask the other host for the current state of each set of engines, by the set's id.

        The values are read-only copies of the launchers' attributes, such as `state` and `n`.
        """
        self.to_dict()
        return self.shown_engine_sets()

    def shown_engine_sets(self) -> dict[str, EngineSet]:
        """Return the state of each engine set, by id, as the other host last reported it."""
        return cast("dict[str, EngineSet]", dict(self._state.engine_sets))

    def may_get_engines(self, present_count: int) -> bool:
        """Ask the other host whether more engines may join, besides the `present_count` so far.

        While the host cannot be asked, return True, so that a broken login does not end such a
        wait.
        """
        try:
            return bool(self._call_if_running("may_get_engines", present_count))
        except ClusterError:
            return True

    def engine_outlook(self, waited_s: float, present_count: int) -> tuple[object, ...]:
        """Ask the other host for the fields of an `Outlook`; () if no watcher is there."""
        try:
            return tuple(self._call("engine_outlook", waited_s, present_count))
        except NoCluster, OnAnotherNode:
            return ()

    def engine_count(self, n: int | None) -> int:
        """Ask the cluster's host how many engines to start, if the user has asked for `n`.

        This logs in if necessary.
        """
        self._prepare()
        return int(self._call("engine_count", self.n if n is None else n))

    def to_dict(self) -> dict[str, object]:
        """Return the content of the cluster file on the other host; {} if not running.

        Like each request, this also refreshes the local copy of the cluster's state, and so
        notices if it has ended.
        """
        return dict(self._call_if_running("to_dict") or {})

    def where(self) -> str:
        """Return the Python arguments that select this cluster's host and profile, as text.

        An example is ``host='login1', profile='gpu'``.
        """
        given = (
            (name, getattr(self._site, name)) for name in ("host", "profile", "profile_dir")
        )
        return ", ".join(f"{name}={text!r}" for name, text in given if text)

    # -- clients -------------------------------------------------------------------------------

    def add_client(self, client: Client) -> None:
        """Remember a new client's connection, so the cluster can wait for its tasks."""
        still_open = [each for each in self.connections if not each.is_closed]
        self.connections = [*still_open, client.connection]

    def all_connections(self) -> list[Connection]:
        """Return the connections of the clients that were created for this cluster."""
        return self.connections

    # -- starting ------------------------------------------------------------------------------

    def start_cluster(self, n: int | None) -> None:
        """Log in to the other host over SSH, and start the controller and `n` engines there.

        This returns when the controller is ready; the engines may still be starting. If the
        cluster gets another id because its own is taken, the user is warned.
        """
        self._start("start_cluster", self.n if n is None else n)

    def start_controller(self) -> None:
        self._start("start_controller")

    def start_engines(self, *arguments: object) -> str:
        """Have the cluster's host start more engines, and return the id of their set.

        `arguments` are those of `LocalControl.start_engines`.
        """
        return str(self._call("start_engines", *arguments))

    def wait_for_engines(self, client: Client, n: int) -> None:
        """Wait until `n` engines have joined the cluster, and the client knows of them.

        The process that runs the cluster on the other host waits first, because it can say why
        engines fail.
        """
        self._call("wait_for_engines", n, self._assigned_timeout_s)
        client.wait_for_engines(n, timeout=self.engine_timeout, interactive=False)

    def mark_watcher(self, log: Path) -> None:
        """Raise ClusterError, because the watcher of a remote cluster runs on its host."""
        raise ClusterError(f"the watcher of this cluster runs on {self._site.host}")

    # -- stopping and changing -----------------------------------------------------------------

    def stop_engines(self, engine_set_id: str | None) -> None:
        """Have the cluster's host stop the engines of one set, or of all sets for None.

        If the cluster has ended already, this does nothing.
        """
        self._call_if_running("stop_engines", engine_set_id)

    def stop_cluster(self) -> None:
        """Have the cluster's host stop all engines and then the controller, and log out.

        If the SSH login has landed on another node than the cluster's, ask the controller
        itself to shut down instead. It is no error if the cluster has ended already.
        """
        try:
            self._call_if_running("stop_cluster")
        except OnAnotherNode:
            assert self._visit is not None
            self._visit.call(f"{_OTHER_NODES}:stop_for_visit", encode(self._order_to_attach()))
        self.connections = []
        self.leave()

    stop_controller = stop_cluster  # the watcher ends with it, and leaves no jobs behind

    def restart_engines(self, engine_set_id: str | None) -> None:
        self._call("restart_engines", engine_set_id)

    def signal_engines(self, signum: int, engine_set_id: str | None) -> None:
        """Send a signal to engines, by its name, because systems differ in the numbers."""
        self._call("signal_engines", signal.Signals(signum).name, engine_set_id)

    def leave(self) -> None:
        """Forget the cluster without stopping it; log out unless clients need the login."""
        atexit.unregister(self._at_exit)
        visit, self._visit, self._state = self._visit, None, State()
        if visit is not None:
            visit.close()

    # -- inside --------------------------------------------------------------------------------

    def _prepare(self) -> None:
        """Log in and start the process that will run a new cluster there, unless it exists."""
        if self.socket_dir:
            self.to_dict()  # notices if the cluster has ended
        if self._visit is None:
            refuse_in_imports()
            if self._site.environment is None:  # it must not depend on an earlier cluster
                self._site = self._site._replace(setup=":")
            self._open(Order(self._arguments))
            atexit.register(self._at_exit)

    def _start(self, method: str, *arguments: object) -> None:
        self._prepare()
        self._call(method, *arguments)
        if self.cluster_id != self._site.cluster_id:
            logger.warning(
                "Another cluster of yours is running on %s, so this one has the id %r. To come"
                " back to it, call Client(%s, cluster_id=%r)",
                *(self._site.host, self.cluster_id, self.where(), self.cluster_id),
            )

    def _open(self, order: Order) -> None:
        visit = self._visit = Visit(self._site)
        # The first finalizer also registers Python's hook for them, which must run after ours.
        weakref.finalize(self, visit.close)
        try:
            try:
                self._find_watcher(visit, order)
            except OnAnotherNode:  # clients and `stop_cluster` only need the controller
                socket_dir = visit.call(f"{_OTHER_NODES}:find_for_visit", encode(order))
                self._state = State(socket_dir)
        except BaseException:
            self.leave()
            raise

    def _order_to_attach(self) -> Order:
        arguments = {**self._arguments, "cluster_id": self.cluster_id}
        return Order(arguments, attaches=True, socket_dir=self.socket_dir)

    def _find_watcher(self, visit: Visit, order: Order) -> None:
        answer = visit.call(f"{_FAR_END}:open_watcher", encode(order))
        self._address = msgspec.msgpack.decode(answer, type=Reply).result(visit.host)

    def _call_if_running(self, method: str, *arguments: object) -> Any:  # noqa: ANN401
        try:
            return self._call(method, *arguments)
        except NoCluster:
            self.leave()
            return None

    def _call(self, method: str, *arguments: object) -> Any:  # noqa: ANN401
        """Call a method in the process that runs the remote cluster; return its result.

        The request is repeated until the result arrives, but the method runs only once, even if
        the SSH login breaks. Warnings from that host are logged here meanwhile.
        """
        request = encode(Request(secrets.token_hex(8), method, list(arguments)))
        while True:
            progress = msgspec.msgpack.decode(self._ask(request), type=Progress)
            self._update(progress.state)
            for text in progress.warnings:
                logger.warning("On %s: %s", self._site.host, text)
            if progress.reply is not None:
                return progress.reply.result(self._site.host)

    def _ask(self, request: bytes) -> bytes:
        answer: bytes | None = None
        if (visit := self._visit) is not None:
            answer = visit.call(f"{_FAR_END}:ask_watcher", self._address, request)
            if answer is None and self.socket_dir:  # the cluster may have outlived its watcher
                self._find_watcher(visit, self._order_to_attach())
                answer = visit.call(f"{_FAR_END}:ask_watcher", self._address, request)
        if answer is None:
            raise NoCluster(
                f"this cluster is not running on {self._site.host}; start it with"
                " start_cluster_sync()"
            )
        return answer

    def _update(self, state: State) -> None:
        self._state = state
        self.profile_dir, self.cluster_id = Path(state.profile_dir), state.cluster_id
        self._configured_timeout_s = state.engine_timeout
