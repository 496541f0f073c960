"""``ipclusterz metrics``: serves the metrics of a cluster to Prometheus until Ctrl-C."""

from __future__ import annotations

import argparse
import socket
import threading
import warnings
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from parallelz.cli import common
from parallelz.cli.watching import watching_client
from parallelz.client.client import Client
from parallelz.client.performance.metrics import CONTENT_TYPE, metrics_text
from parallelz.client.performance.sampling import Sampler, memory_by_role
from parallelz.errors import ClusterError
from parallelz.system.sockets import CAN_RESERVE_PORTS

ANSWER_TIMEOUT_S = 5.0  # half of Prometheus's timeout
READ_TIMEOUT_S = 5.0  # for a request to arrive
PATH = "/metrics"


class MetricsHandler(BaseHTTPRequestHandler):
    """Answers the HTTP requests with which Prometheus collects a cluster's metrics."""

    timeout = READ_TIMEOUT_S
    protocol_version = "HTTP/1.1"
    server: _Server

    def do_GET(self) -> None:
        """Answer a request for ``/metrics`` with the cluster's current metrics.

        If the cluster has ended, stop the server, so that ``ipclusterz metrics`` exits.
        """
        if self.path.partition("?")[0] != PATH:
            self.send_error(HTTPStatus.NOT_FOUND, explain=f"The metrics are at {PATH}")
            return
        try:
            body = self.server.scrape().encode()
        except ClusterError as error:
            self.send_error(HTTPStatus.SERVICE_UNAVAILABLE, explain=str(error))
            threading.Thread(target=self.server.shutdown).start()
            return
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", CONTENT_TYPE)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """Suppress the line that the base class would print for each HTTP request.

        Prometheus asks for the metrics every few seconds, so those lines would flood the
        terminal.
        """


class _Server(ThreadingHTTPServer):
    allow_reuse_address = CAN_RESERVE_PORTS

    def __init__(self, address: tuple[str, int], client: Client) -> None:
        self.address_family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        super().__init__(address, MetricsHandler)
        self._sampler = Sampler(client.connection)
        self._lock = threading.Lock()

    def scrape(self) -> str:
        """Ask the controller for its state, and return that in Prometheus's text format.

        If the controller does not answer in time, the text lacks the cluster's figures. Raise
        ClusterError if the cluster was stopped.
        """
        with self._lock, warnings.catch_warnings(action="ignore"):  # about a controller outage
            now = self._sampler.sample(ANSWER_TIMEOUT_S)
        if now is None:
            return metrics_text(None, {})
        return metrics_text(now.overview, memory_by_role(now.overview, now.usage))


def metrics(args: argparse.Namespace) -> int:
    """Run ``ipclusterz metrics``: serve a cluster's metrics over HTTP for Prometheus."""
    with watching_client(args) as client:
        try:
            server = _Server((args.ip, args.port), client)
        except OSError as error:
            raise ClusterError(
                f"cannot listen on {args.ip}:{args.port}: {error.strerror}. Choose another port"
                " with --port, or another address with --ip"
            ) from error
        with server:
            port = server.server_address[1]
            host = f"[{args.ip}]" if ":" in args.ip else args.ip
            print(f"The metrics are at http://{host}:{port}{PATH} until Ctrl-C", flush=True)
            try:
                server.serve_forever()
            except KeyboardInterrupt:
                return common.DONE  # the usual way to end it
    print("the cluster has ended")
    return common.DONE
