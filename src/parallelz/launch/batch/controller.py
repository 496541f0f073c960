"""A controller as a job of a batch system.

The job writes the connection files to the profile directory, which all hosts share, once it
knows its host. Clients and engines connect to it there, always encrypted. A controller that
dies is restarted within the job (`controller_job`). If the job ends, so does the cluster:
another job would run on another host, where peers would not find it.
"""

from __future__ import annotations

import logging
import os
import signal
import socket
import threading
import time
from pathlib import Path
from typing import ClassVar

from parallelz import settings
from parallelz.controller.options import controller_command
from parallelz.errors import ClusterError
from parallelz.launch.batch.engines import BatchJobs
from parallelz.launch.batch.environment import DATABASE_VARIABLES, chosen_variables
from parallelz.launch.batch.job import BatchControllerOptions, request_of, script_of
from parallelz.launch.batch.queue import QueueError
from parallelz.launch.batch.system import BatchSystem, Job
from parallelz.launch.launcher import LaunchedController
from parallelz.options.history import is_postgresql
from parallelz.protocol.connection import ConnectionInfo
from parallelz.system.processes.process_signals import SIGKILL
from parallelz.transport.addresses import LOOPBACKS, Listening
from parallelz.transport.security import read_connection_file
from parallelz.transport.sockets import host_id

logger = logging.getLogger(__name__)

PROBE_TIMEOUT_S = 2.0
OWNER_HEARTBEAT_PERIOD_S = 10.0
OWNER_SILENCE_S = 180.0  # network file systems show modification times late
ENDS_WHEN_ASKED = (0, -signal.SIGTERM, 128 + signal.SIGTERM)


class ControllerInJob(LaunchedController, BatchJobs):
    """The base of launchers that run the controller in a batch job or a Kubernetes pod."""

    ready_check_period_s = 0.1  # a file from another host can only be polled

    def _configure(self) -> None:
        if self._options.network.reuse:
            raise ClusterError(
                f"the launcher {self.system.name} cannot use connection files again, because"
                " the next job may run on another host: leave out Controller.reuse"
            )

    @property
    def has_failed(self) -> bool:
        """Whether the controller's job has ended although nobody has asked it to."""
        is_meant = self.is_stopping or self.poll() in ENDS_WHEN_ASKED
        return self._ended.done() and not is_meant

    # -- starting --------------------------------------------------------------------------

    def start(self) -> None:
        """Submit the controller's job, without waiting until it starts."""
        super().start()
        if self._place.parent_pid is not None:
            self._send_heartbeat()
            threading.Thread(
                target=self._send_heartbeats, name="gives signs to a job", daemon=True
            ).start()

    def _send_heartbeat(self) -> None:
        """Tell the job that this process is still alive.

        If these heartbeats stop, the job ends its controller, so that a killed program leaves
        no cluster behind.
        """
        raise NotImplementedError

    def _send_heartbeats(self) -> None:
        while not self.wait(OWNER_HEARTBEAT_PERIOD_S):
            try:
                self._send_heartbeat()
            except (OSError, QueueError) as error:  # such as an unreachable file system
                logger.warning("! the controller's job gets no sign of this process: %s", error)

    def _private_variables(self) -> dict[str, str]:
        names = [*self._config.export]
        if is_postgresql(self._options.history.store):
            names += DATABASE_VARIABLES
        return chosen_variables(os.environ, names) | self._config.environment

    def wait_ready(self, timeout_s: float = settings.START_TIMEOUT_S) -> None:
        """Wait until the controller listens, and can be reached from this host.

        Raises
        ------
        ClusterError
            If its job ended instead, with the end of its log, or needs longer than `timeout_s`,
            with the reason that the system gives.
        """
        since_s = time.monotonic()
        info: ConnectionInfo | None = None
        while not self._was_ready:
            if self.wait(self.ready_check_period_s):
                raise ClusterError(self.explain_end())
            info = info or self._connection_info()
            if info is not None and self._is_reached(info):
                self._was_ready = True
            elif time.monotonic() > since_s + timeout_s:
                raise ClusterError(self._why_not_ready(info, timeout_s))
            else:
                self.mention_queue(time.monotonic() - since_s)

    def _is_reached(self, info: ConnectionInfo) -> bool:
        return can_be_reached(info)

    def _connection_info(self) -> ConnectionInfo | None:
        path = self._place.connection_file("client")
        # The file system may cache that a name was missing; listing the directory clears that.
        if path not in path.parent.iterdir():
            return None
        try:
            return read_connection_file(path, "client")
        except FileNotFoundError:
            return None

    def _why_not_ready(self, info: ConnectionInfo | None, timeout_s: float) -> str:
        late = f"the controller did not get ready in {timeout_s:g} s"
        if info is not None:
            return (
                f"{late}: it listens on {info.host}, but none of its addresses"
                f" ({', '.join(info.tcp_urls)}) can be reached from here; name the right one"
                " (controller_location, --location)"
            )
        if why := self.why_waiting():
            return f"{late}: {why}"
        return (
            f"{late}: its job is running, but no connection files have appeared in"
            f" {self._place.profile_dir / 'security'}. Do all hosts share this directory?"
            f" The output of the job: {self._job_log(1)}"
        )

    # -- its end ---------------------------------------------------------------------------

    def take(self, job_id: str, job: Job) -> None:
        """Store the state of the controller's job, and log an error if the job has failed."""
        super().take(job_id, job)
        if self._was_ready and self.has_failed:
            logger.error("%s", self.explain_end())

    def signal(self, signum: int) -> None:
        """Cancel the job; no other signal makes sense for a controller."""
        if signum not in (signal.SIGTERM, SIGKILL, signal.SIGINT):
            raise ClusterError("a controller in a job accepts only signals that end it")
        self.terminate()


class BatchController(ControllerInJob):
    """The base of launchers that submit a cluster's controller as a job of a batch system.

    This helps where the engines' jobs cannot reach a controller on the login node.
    """

    system: BatchSystem
    Options: ClassVar[type[BatchControllerOptions]] = BatchControllerOptions
    _config: BatchControllerOptions

    @property
    def _owner_file(self) -> Path:
        """The heartbeat file, which tells the job that this process is alive."""
        return self._log_dir / "owner"

    def _send_heartbeat(self) -> None:
        self._owner_file.touch()

    def _scripts(self, variables: Path | None = None) -> list[str]:
        place, batch = self._place, self._config
        command = controller_command(
            "parallelz.launch.batch.controller_job",
            self._options,
            batch.python,
            profile_dir=place.profile_dir,
            cluster_id=place.cluster_id,
            socket_dir=place.socket_dir,
            log=self._log_dir / "controller.log",
            owner_file=None if place.parent_pid is None else self._owner_file,
            owner_silence_s=OWNER_SILENCE_S,
        )
        name = f"parallelz-{place.cluster_id or 'controller'}"
        request = request_of(batch, name, self._job_log(1), 1)
        return [script_of(self.system, batch, request, command, place, variables)]


def can_be_reached(info: ConnectionInfo) -> bool:
    """Return whether a controller answers at one of its addresses."""
    if info.ipc_url and info.host_id == host_id():
        return Path(info.ipc_url.removeprefix("ipc://")).exists()
    # A loopback address would not lead to the other host.
    return any(answers(url) for url in info.tcp_urls if Listening.of(url).ip not in LOOPBACKS)


def answers(url: str) -> bool:
    """Return whether a controller answers at this address, also through a forwarded port.

    Connecting alone would prove nothing, because a forwarded port accepts connections even if
    no controller is behind it.
    """
    try:
        with socket.create_connection(Listening.of(url), PROBE_TIMEOUT_S) as probe:
            return probe.recv(1) != b""  # libzmq speaks first
    except OSError:
        return False
