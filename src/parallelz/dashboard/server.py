"""Runs the web server of a dashboard until it is told to end."""

from __future__ import annotations

import logging
import os
import signal
import socket
import sys
import threading
import warnings
import webbrowser
from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec

from parallelz.client.dashboard import Opened, Order
from parallelz.dashboard.access import Access, is_in_jupyter
from parallelz.dashboard.live_state import LiveState, WatchedCluster
from parallelz.errors import ClusterError, ParallelzError
from parallelz.system.output.streams import redirect
from parallelz.system.processes.own_process import has_desktop, lower_priority

LOOPBACK = "127.0.0.1"
EVERYWHERE = ("0.0.0.0", "::")
USUAL_PORT = 8790
GRACE_S = 1
NICENESS = 10
"""Next to busy engines, the dashboard gets a tenth of the time of one of them."""


class DashboardServer:
    """Serves the dashboard of a cluster.

    Parameters
    ----------
    cluster
        The cluster, which need not run.
    ip, port
        Where to listen. None: `USUAL_PORT`, or any port if another program uses that.
    host_names
        Names of this host in the addresses of browsers.
    token
        The secret in its address. "": a new one.

    Raises
    ------
    ClusterError
        If the packages of the extra ``dashboard`` are missing, or the port is in use.
    """

    def __init__(
        self,
        cluster: WatchedCluster,
        ip: str = LOOPBACK,
        port: int | None = None,
        host_names: Iterable[str] = (),
        token: str = "",
    ) -> None:
        try:
            import uvicorn

            from parallelz.dashboard.app import make_app
        except ModuleNotFoundError as error:
            raise ClusterError(
                f"the dashboard needs the package {error.name}; install it with"
                " `pip install starlette uvicorn`"
            ) from error
        self._socket = _listen(ip, port)
        self.port: int = self._socket.getsockname()[1]
        # A proxy forwards the host name from the browser's address, which is unknown here.
        names = [*host_names, socket.gethostname()]
        self._access = Access(None if is_in_jupyter() and not host_names else names, token)
        self._watch = LiveState(cluster)
        config = uvicorn.Config(
            make_app(cluster, self._watch, self._access),
            log_level="warning",
            access_log=False,
            lifespan="off",
            ws="none",
            timeout_graceful_shutdown=GRACE_S,
        )
        self._server = uvicorn.Server(config)
        host = socket.gethostname() if ip in EVERYWHERE else ip
        self._address = f"http://{f'[{host}]' if ':' in host else host}:{self.port}/"

    @property
    def url(self) -> str:
        """The address that the user opens in a browser, including the secret access token.

        The token follows a ``#``. Browsers do not send that part, so it stays out of the logs
        of proxies.
        """
        return f"{self._address}#token={self._access.token}"

    def run(self) -> None:
        """Serve the dashboard's pages, and block until `stop` is called or a signal arrives.

        Such a signal is raised again after the server has shut down. The process lowers its
        priority, so that it takes little time from engines.
        """
        lower_priority(NICENESS)
        # The pages show what is wrong; here it would only clutter the terminal.
        warnings.simplefilter("ignore")
        logging.getLogger("parallelz").addHandler(logging.NullHandler())
        threading.Thread(
            target=self._watch.keep_sampling, name="parallelz-watch", daemon=True
        ).start()
        try:
            self._server.run(sockets=[self._socket])
        finally:
            self._socket.close()
            self._watch.close()

    def stop(self) -> None:
        """Ask the dashboard's web server to shut down, and return without waiting for that.

        Any thread may call this.
        """
        self._server.should_exit = True

    def open_browser(self) -> None:
        """Open the dashboard in the user's web browser, without waiting for the browser."""
        if not has_desktop():
            return  # a browser for terminals would take over the terminal
        address = f"{self._address}#code={self._access.single_use_code()}"
        # Some browsers return only when they are closed.
        open_page: Callable[[], object] = lambda: webbrowser.open(address)  # noqa: E731
        threading.Thread(target=open_page, name="parallelz-browser", daemon=True).start()


def _listen(ip: str, port: int | None) -> socket.socket:
    family = socket.AF_INET6 if ":" in ip else socket.AF_INET
    takes_both = ip == "::" and socket.has_dualstack_ipv6()
    for each in [USUAL_PORT, 0] if port is None else [port]:
        try:
            return socket.create_server((ip, each), family=family, dualstack_ipv6=takes_both)
        except OSError as error:
            trouble = error
    raise ClusterError(f"the dashboard cannot listen on {ip} port {port}: {trouble}")


def main() -> int:
    """Run the process that serves a dashboard for a client, which has started this process.

    The first line of stdin says which cluster to show. That is not an argument, because other
    users can read command lines. A line on stdout answers with the dashboard's address or an
    error. The server stops when stdin is closed.
    """
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the client's own work
    order = msgspec.json.decode(sys.stdin.buffer.readline(), type=Order)
    directory = Path(order.profile_dir) if order.profile_dir else None
    cluster = WatchedCluster(directory, order.cluster_id, order.connection)
    try:
        server = DashboardServer(cluster, port=order.port)
    except ParallelzError as error:
        _tell(Opened("", 0, str(error)))
        return 1
    if order.opens_browser:
        server.open_browser()
    _tell(Opened(server.url, server.port))

    # On Windows, loading a library hangs while another thread reads the standard input.
    orders_fd = os.dup(0)
    redirect(0)

    def await_end() -> None:
        with open(orders_fd, "rb") as orders:
            orders.read()
        server.stop()

    threading.Thread(target=await_end, name="parallelz-end", daemon=True).start()
    server.run()
    return 0


def _tell(opened: Opened) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(opened) + b"\n")
    sys.stdout.buffer.flush()


if __name__ == "__main__":
    sys.exit(main())
