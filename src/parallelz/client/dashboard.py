"""Opens the dashboard of a client's cluster, in a process of its own."""

from __future__ import annotations

import contextlib
import os
import subprocess
import weakref
from html import escape
from pathlib import Path

import msgspec

from parallelz import settings
from parallelz.client.wire.connection import Connection
from parallelz.errors import ClusterError, ConnectionFileError
from parallelz.protocol.connection import ConnectionInfo
from parallelz.system.processes import children
from parallelz.system.processes.commands import module_command
from parallelz.transport.security import read_connection_file

END_TIMEOUT_S = 5.0


class Order(msgspec.Struct):
    """The first message to a dashboard's process: which cluster to show, and how."""

    connection: ConnectionInfo | None
    profile_dir: str = ""
    cluster_id: str = ""
    port: int | None = None
    opens_browser: bool = True


class Opened(msgspec.Struct):
    """The first message from a dashboard's process: its address, or why it could not start."""

    url: str
    port: int
    error: str = ""


class Dashboard:
    """A running dashboard: a web page that shows the engines and tasks of a cluster.

    It ends with this process, or when you call `close`.

    Attributes
    ----------
    url
        Its address, which holds a secret: anyone who knows it can read all tasks and logs.
    """

    def __init__(self, order: Order) -> None:
        process = children.start(
            module_command("parallelz.dashboard.server"),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert process.stdin is not None
        assert process.stdout is not None
        self._finalizer = weakref.finalize(self, _end, process)
        with contextlib.suppress(OSError):  # it has ended already
            process.stdin.write(msgspec.json.encode(order) + b"\n")
            process.stdin.flush()
        opened = Opened("", 0, "the dashboard ended at once; its error is above")
        if answer := process.stdout.readline():
            opened = msgspec.json.decode(answer, type=Opened)
        if opened.error:
            self.close()
            raise ClusterError(opened.error)
        self.url = opened.url
        self._opened = opened

    def close(self) -> None:
        """Stop the process that serves the dashboard's web page; the cluster keeps running.

        Calling this again does nothing.
        """
        self._finalizer()

    @property
    def is_closed(self) -> bool:
        """Whether `close` has stopped the dashboard, so that its `url` leads nowhere."""
        return not self._finalizer.alive

    def __repr__(self) -> str:
        if self.is_closed:
            return "<Dashboard: closed>"
        return f"<Dashboard: {self.url}>"

    def _repr_html_(self) -> str:
        """Return HTML with a link to the dashboard, which a notebook shows for this object.

        Under Jupyter, a second link goes through the notebook's server. It needs
        jupyter-server-proxy, and also works if the browser is on another computer than the
        dashboard.
        """
        if self.is_closed:
            return "Dashboard: closed"
        links = [f'<a href="{escape(self.url)}" target="_blank">open it on this computer</a>']
        if "JPY_PARENT_PID" in os.environ:
            # The prefix of a notebook on a JupyterHub; a plain server is at the root.
            prefix = os.environ.get("JUPYTERHUB_SERVICE_PREFIX", "/")
            token = self.url.partition("#")[2]
            address = escape(f"{prefix}proxy/{self._opened.port}/#{token}")
            links.append(
                f'<a href="{address}" target="_blank">through Jupyter</a>'
                " (needs jupyter-server-proxy)"
            )
        return f"Dashboard: {' · '.join(links)}"


class ClientDashboard:
    """The one dashboard of a client, which opens on demand and closes with the client."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._last: Dashboard | None = None

    def open(self, port: int | None, *, opens_browser: bool) -> Dashboard:
        """Return the client's web dashboard, and start its process unless it is running.

        `port` and `opens_browser` apply only to a dashboard that this call starts.
        """
        self._connection.check_open()
        if self._last is None or self._last.is_closed:
            self._last = open_dashboard(self._connection, port, opens_browser=opens_browser)
            self._connection.at_close.insert(0, self._last.close)  # last: it can be slow
        return self._last

    def link(self) -> str:
        """Return an HTML link to the dashboard, or "" if none is running."""
        return "" if self._last is None or self._last.is_closed else self._last._repr_html_()


def open_dashboard(
    connection: Connection, port: int | None, *, opens_browser: bool
) -> Dashboard:
    """Start the web server of a dashboard for a client's cluster, and return its handle."""
    path, info = Path(connection.origin), connection.info
    order, directory = Order(info, port=port, opens_browser=opens_browser), path.parent.parent
    with contextlib.suppress(OSError, ConnectionFileError):  # its files are not here
        usual = settings.connection_file(directory, info.cluster_id, "client")
        if path == usual and read_connection_file(path, "client").token == info.token:
            order = Order(None, str(directory), info.cluster_id, port, opens_browser)
    return Dashboard(order)


def _end(process: subprocess.Popen[bytes]) -> None:
    for pipe in (process.stdin, process.stdout):
        assert pipe is not None
        with contextlib.suppress(OSError):
            pipe.close()
    try:
        process.wait(END_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
