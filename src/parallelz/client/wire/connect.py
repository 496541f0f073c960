"""Finds the cluster that a client connects to."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import msgspec

from parallelz import settings
from parallelz.client.wire.connection import Connection
from parallelz.errors import ClusterError, ConnectionFileError
from parallelz.protocol.connection import ConnectionInfo
from parallelz.transport.security import check_role, read_connection_file
from parallelz.transport.task_cluster import client_file_of_task

_ADDRESS = re.compile(r"tcp://([^:/\s]+|\[[0-9a-fA-F:]+\]):\d{1,5}")
FILE_CHECK_PERIOD_S = 0.02  # polling, because some file systems do not announce new files


def connect(
    connection_info: ConnectionInfo | str | os.PathLike[str] | None,
    profile: str | None,
    profile_dir: str | os.PathLike[str] | None,
    cluster_id: str,
    timeout_s: float,
    sshserver: str | None,
    sshkey: str | os.PathLike[str] | None,
) -> Connection:
    """Connect to a cluster, and return when its controller has answered.

    `connection_info` is a connection file, its content, or the controller's address. For an
    address or None, the file is found by `profile`, `profile_dir` and `cluster_id`. With
    `sshserver`, the client connects through an SSH tunnel.

    Raises
    ------
    ConnectionFileError
        If there is no such file after `timeout_s`, or it cannot be used here.
    ClusterError
        If the controller does not answer or refuses this client, or the tunnel cannot be
        opened.
    """
    if not isinstance(connection_info, ConnectionInfo | str | os.PathLike | None):
        raise TypeError(
            f"Client needs the path of a connection file, not {connection_info!r:.80}."
            " To connect to a Cluster object, call cluster.connect_client_sync(); to start four"
            " engines, call Cluster(n=4).start_and_connect_sync()"
        )
    settings.check_system()
    until_s = time.monotonic() + timeout_s
    server = None
    if sshserver is not None:
        from parallelz.transport.tunnel import SSHServer, Tunnel  # most programs do without

        server = SSHServer.of(sshserver, sshkey)
    elif sshkey is not None:
        raise ClusterError("sshkey needs sshserver: name the host to log in to, too")
    url = (
        connection_info if isinstance(connection_info, str) and "://" in connection_info else ""
    )
    if isinstance(connection_info, ConnectionInfo):
        info, origin = connection_info, f"{connection_info.host}"
        check_role(info, "client")
    else:
        if connection_info is None or url:
            directory = settings.profile_dir(profile, profile_dir)
            path = settings.connection_file(directory, cluster_id, "client")
            if not (url or profile or profile_dir or cluster_id or server):
                path = client_file_of_task() or path
        else:
            path = Path(connection_info).expanduser()
        info, origin = _read(path, until_s, timeout_s), url or str(path)
        if url:
            info = _at_address(info, url, path)
    with ExitStack() as on_failure:
        tunnel = None
        if server is not None:
            tunnel = Tunnel(server, info, timeout_s)
            on_failure.callback(tunnel.close)
            info, origin = tunnel.info, f"{origin} through {server.host}"
        try:
            connection = Connection(info, max(until_s - time.monotonic(), 0.1), origin, tunnel)
        except ValueError as error:  # this host can reach none of its addresses
            raise ConnectionFileError(f"{origin}: {error}") from error
        on_failure.pop_all()
    return connection


def connect_to_host(where: Sequence[Any], timeout_s: float, **unusable: object) -> Connection:
    """Log in to a host with SSH, and return a connection to the user's cluster there.

    `where` has the arguments of `Site.of`. `unusable` has those of `Client` that conflict with
    `host`.
    """
    # Imported here, because most programs do not need them.
    from parallelz.transport.login.relay import Relay
    from parallelz.transport.login.script import Site

    settings.check_system()
    site = Site.of(*where)
    for name, given in unusable.items():
        if given is not None:
            raise ClusterError(
                f"give host or {name}, not both: with host, the client finds its cluster there,"
                " and ssh takes keys and jump hosts from ~/.ssh/config"
            )
    relay = Relay(site)
    try:
        connection = Connection(relay.info, timeout_s, site.host, relay)
    except BaseException:
        relay.close()
        raise
    relay.on_end = connection.pump.abandon
    return connection


def _at_address(info: ConnectionInfo, url: str, path: Path) -> ConnectionInfo:
    """Return connection info with the same secrets, but with the TCP address `url`."""
    if not _ADDRESS.fullmatch(url):
        raise ConnectionFileError(
            f"{url!r} is not the address of a controller: give tcp://host:port"
        )
    if not info.server_key:
        raise ConnectionFileError(
            f"{path} holds no keys for {url}: that controller accepts connections from its own"
            " host only; start it with --ip to let other hosts connect"
        )
    return msgspec.structs.replace(info, ipc_url="", tcp_urls=[url])


def _read(path: Path, until_s: float, timeout_s: float) -> ConnectionInfo:
    while True:
        try:
            return read_connection_file(path, "client")
        except FileNotFoundError:
            if time.monotonic() >= until_s:
                raise ConnectionFileError(
                    f"there is no cluster: {path} did not appear within {timeout_s:g} s."
                    " Start one with `ipclusterz start -n 4`. If one is running, name its"
                    " profile or cluster_id"
                ) from None
        time.sleep(FILE_CHECK_PERIOD_S)
