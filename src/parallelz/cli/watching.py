"""How commands that only watch a cluster find it, and ``ipclusterz dashboard``."""

from __future__ import annotations

import argparse
import contextlib
import logging
import os
from pathlib import Path

from parallelz import settings
from parallelz.cli import common
from parallelz.client.client import Client
from parallelz.errors import ConnectionFileError
from parallelz.launch import cluster_file
from parallelz.protocol.connection import ConnectionInfo

CONNECT_TIMEOUT_S = 5.0


def running_cluster(
    args: argparse.Namespace, *, accepts_history: bool = False
) -> cluster_file.ClusterFacts | None:
    """Check that the cluster which the command line selects runs; return its cluster file.

    This lets a command fail at once instead of waiting for a controller. With
    `accepts_history`, return None if the cluster has ended but its database of tasks exists.
    """
    which = common.chosen_profile_dir(args), args.cluster_id
    facts = cluster_file.read_if_running(settings.cluster_file(*which))
    if facts is None and not (accepts_history and settings.database_file(*which).exists()):
        raise common.NothingThere(cluster_file.no_cluster(settings.cluster_file(*which)))
    return facts


def client_of(args: argparse.Namespace) -> Client:
    """Connect to the cluster that the command line selects, and return the client.

    The wait for a local cluster is short, because commands should fail quickly.
    """
    if args.host is not None:
        try:
            return Client(**common.site_arguments(args))
        except ConnectionFileError as error:
            raise common.NothingThere(error) from None
    file = settings.connection_file(common.chosen_profile_dir(args), args.cluster_id, "client")
    return Client(str(file), timeout=CONNECT_TIMEOUT_S)


def watching_client(args: argparse.Namespace) -> Client:
    """Return a client for a command that keeps watching a cluster, such as ``top``.

    Raise NothingThere if the cluster is not running. From then on, SIGTERM and a closed
    terminal end the command as Ctrl-C does. Nothing is logged to the terminal, where it would
    disturb the display.
    """
    if args.host is None:
        running_cluster(args)
    common.end_on_signals()
    logging.getLogger("parallelz").addHandler(logging.NullHandler())
    return client_of(args)


def dashboard(args: argparse.Namespace) -> int:
    """Run ``ipclusterz dashboard``: serve web pages about a cluster's engines and tasks.

    If no cluster is running, the pages show its past runs.
    """
    if args.host is None:
        return _serve_dashboard(args, None)
    with client_of(args) as client:  # its port leads to the controller
        return _serve_dashboard(args, client.connection.info)


def _serve_dashboard(args: argparse.Namespace, elsewhere: ConnectionInfo | None) -> int:
    from parallelz.dashboard.access import kept_token
    from parallelz.dashboard.live_state import WatchedCluster
    from parallelz.dashboard.server import LOOPBACK, DashboardServer

    has_cluster = (elsewhere or running_cluster(args, accepts_history=True)) is not None
    common.end_on_signals()
    directory = None if elsewhere else common.chosen_profile_dir(args)
    cluster = WatchedCluster(directory, args.cluster_id, elsewhere)
    token = kept_token(Path(args.token_file).expanduser()) if args.token_file else ""
    server = DashboardServer(cluster, args.ip, args.port, args.host_name, token)
    if not has_cluster:
        print("No cluster is running, so this shows past runs")
    print(f"The dashboard is at {server.url}")
    if "SSH_CONNECTION" in os.environ and args.ip == LOOPBACK:
        tunnel = f"ssh -N -L {server.port}:127.0.0.1:{server.port} THIS-HOST"
        print(f"To open it on your own computer, run there first: {tunnel}")
    print("Ctrl-C ends it; the cluster goes on", flush=True)
    if not args.no_browser:
        server.open_browser()
    with contextlib.suppress(KeyboardInterrupt):  # the usual way to end it
        server.run()
    return common.DONE
