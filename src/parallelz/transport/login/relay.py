"""A loopback port that leads through a login to a controller."""

from __future__ import annotations

import contextlib
import logging
import socket
import threading
import time
from collections.abc import Callable

import msgspec

from parallelz.errors import ClusterError, ConnectionFileError
from parallelz.protocol.connection import ConnectionInfo
from parallelz.system.processes.forks import closed_in_workers
from parallelz.transport.addresses import LOOPBACK
from parallelz.transport.advice import command_line
from parallelz.transport.login.multiplexer import Stream, in_thread
from parallelz.transport.login.process import LoginRefused
from parallelz.transport.login.script import Site
from parallelz.transport.login.visit import Disconnected, Visit
from parallelz.transport.tunnel import through_url
from parallelz.transport.zmq_client import FAILURES_APART_S

logger = logging.getLogger(__name__)

_FAR_END = "parallelz.launch.visitors"
RETRY_PERIOD_S = 0.5
HOLD_S = 2 * FAILURES_APART_S  # a client takes connections that end sooner for wrong keys
LAST_MESSAGES_S = 1.0  # for those that are on their way when either side ends


class Relay:
    """A local port that connects one client, through an SSH login, to a remote cluster.

    This process keeps the port while the login is broken, so no other program can take it.

    Attributes
    ----------
    info
        The connection info for the client.
    on_end
        Called with the reason, in another thread, if the cluster has ended.

    Raises
    ------
    ClusterError
        If the login fails, or the cluster cannot be reached from there.
    ConnectionFileError
        If there is no such cluster.
    """

    def __init__(self, site: Site) -> None:
        self.on_end: Callable[[str], object] = lambda _: None
        self._site = site
        self.site_host = site.host
        self.stop_command = command_line("stop", **site._asdict())
        self._is_closed = threading.Event()
        self._threads: list[threading.Thread] = []
        self._trouble = ""
        self._has_ended = False
        with contextlib.ExitStack() as on_failure:
            self._visit = on_failure.enter_context(Visit(site))
            found = self._visit.call(f"{_FAR_END}:find_cluster", *site.cluster)
            self._listener = socket.create_server((LOOPBACK, 0))
            on_failure.pop_all()
        closed_in_workers(self._listener)
        self._address = self._listener.getsockname()
        url = f"tcp://{LOOPBACK}:{self._address[1]}"
        self.info = through_url(msgspec.convert(found, ConnectionInfo), url)
        in_thread(self._accept)

    def close(self) -> None:
        """Close the local port to the remote cluster, and stop using the SSH login.

        It first waits up to `LAST_MESSAGES_S`, so that the client's last messages still reach
        the controller. Calling this again does nothing.
        """
        if self._is_closed.is_set():
            return
        self._is_closed.set()
        with self._visit:
            with contextlib.suppress(OSError):  # only a connection wakes `accept` everywhere
                socket.create_connection(self._address, LAST_MESSAGES_S).close()
            until_s = time.monotonic() + LAST_MESSAGES_S
            for thread in set(self._threads) - {threading.current_thread()}:
                thread.join(max(until_s - time.monotonic(), 0.0))

    def disown(self) -> None:
        """In a forked child, close the inherited port; the parent keeps using it."""
        self._listener.close()

    def _accept(self) -> None:
        with self._listener:
            while not self._is_closed.is_set():
                try:
                    connection, _ = self._listener.accept()
                except OSError:  # such as too many open files, which may pass
                    self._is_closed.wait(RETRY_PERIOD_S)
                    continue
                if self._is_closed.is_set():
                    connection.close()
                    return
                running = [each for each in self._threads if each.is_alive()]
                self._threads = [*running, in_thread(self._serve, connection)]

    def _serve(self, connection: socket.socket) -> None:
        with connection, contextlib.suppress(OSError):
            if (stream := self._reach_controller()) is not None:
                with contextlib.closing(stream):
                    stream.relay(connection)

    def _reach_controller(self) -> Stream | None:
        if self._has_ended:  # then no login is worth a second factor
            self._is_closed.wait(HOLD_S)
            return None
        until_s = time.monotonic() + HOLD_S
        while time.monotonic() < until_s and not self._is_closed.is_set():
            try:
                which = (*self._site.cluster, self.info.token)
                return self._visit.connect(f"{_FAR_END}:connect_to_controller", *which)
            except ConnectionFileError as error:
                if not self._is_closed.wait(LAST_MESSAGES_S):
                    self.on_end(str(error))
                self._has_ended = True
                return None
            except Disconnected, LoginRefused, OSError:
                pass  # the login has warned, or the controller is being restarted
            except ClusterError as error:
                if str(error) != self._trouble and not self._is_closed.is_set():
                    self._trouble = str(error)
                    logger.warning("%s", error)
            self._is_closed.wait(RETRY_PERIOD_S)
        return None
