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
import sys
import threading
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, ClassVar, Self
from urllib.parse import urlsplit

from parallelz import settings
from parallelz.controller.options import ControllerOptions
from parallelz.errors import ClusterError
from parallelz.launch.batch.engines import BatchJobs
from parallelz.launch.batch.environment import DATABASE_VARIABLES, chosen_variables
from parallelz.launch.batch.job import (
    BatchControllerOptions,
    JobNeeds,
    JobPlan,
    request_of,
    script_of,
)
from parallelz.launch.batch.queue import QueueError
from parallelz.launch.batch.system import BatchSystem, Job
from parallelz.launch.cluster_file import ChangingFacts
from parallelz.launch.launcher import LaunchedFacts, Place
from parallelz.launch.launcher_options import to_options
from parallelz.launch.local.controller import DEFAULTS
from parallelz.launch.local.engines import NO_LAUNCHER_OPTIONS
from parallelz.options.option import as_arguments
from parallelz.protocol.connection import ConnectionInfo
from parallelz.store.choice import is_postgresql
from parallelz.transport.addresses import LOOPBACKS
from parallelz.transport.security import read_connection_file
from parallelz.transport.sockets import host_id

logger = logging.getLogger(__name__)

PROBE_TIMEOUT_S = 2.0
OWNER_HEARTBEAT_PERIOD_S = 10.0
OWNER_SILENCE_S = 180.0  # network file systems show modification times late
ENDS_WHEN_ASKED = (0, -signal.SIGTERM, 128 + signal.SIGTERM)


class ControllerInJob(BatchJobs):
    """A controller in a job; a subclass defines the job.

    Parameters
    ----------
    place, options
        Its cluster, and how it is started.
    launcher_options
        The resources of its job.
    changing_facts
        None: another process started it.
    """

    Options: ClassVar[type[JobNeeds]]
    makes_files = True
    ready_check_period_s = 0.1  # a file from another host can only be polled

    def __init__(
        self,
        place: Place,
        options: ControllerOptions = DEFAULTS,
        *,
        launcher_options: Mapping[str, Any] = NO_LAUNCHER_OPTIONS,
        changing_facts: ChangingFacts | None = None,
    ) -> None:
        super().__init__(place, "controller")
        self._batch = self._to_options(launcher_options)
        if options.network.reuse:
            raise ClusterError(
                f"the launcher {self.system.name} cannot use connection files again, because"
                " the next job may run on another host: leave out Controller.reuse"
            )
        self.launcher_options = dict(launcher_options)
        self._options = options
        self._is_attached = changing_facts is None
        self._was_ready = False

    @classmethod
    def _to_options(cls, launcher_options: Mapping[str, Any]) -> JobNeeds:
        options = to_options(cls.Options, launcher_options, cls.system.name)
        if options.cores < 1:
            raise ClusterError("the option cores must be 1 or more")
        return options

    @classmethod
    def check(cls, launcher_options: Mapping[str, Any]) -> None:
        """Raise ClusterError if it cannot use these options."""
        cls._to_options(launcher_options)

    @staticmethod
    def needs_network(launcher_options: Mapping[str, Any]) -> bool:
        """Whether it must listen for other hosts, where clients and engines run."""
        return True

    @classmethod
    def from_facts(cls, facts: LaunchedFacts, place: Place) -> Self:
        """Attach to a job that another process submitted; it may have ended."""
        controller = cls(place, launcher_options=facts.launcher_options)
        controller._follow(facts.details["jobs"].split())
        return controller

    @property
    def pid(self) -> int:
        """Always 0, because it has no process on this host."""
        return 0

    @property
    def is_attached(self) -> bool:
        """Whether another process started it."""
        return self._is_attached

    @property
    def has_failed(self) -> bool:
        """Whether it ended unexpectedly."""
        is_meant = self._terminated or self.poll() in ENDS_WHEN_ASKED
        return self._ended.is_set and not is_meant

    def leave(self) -> None:
        """Leave it running, which needs no action here."""

    # -- starting --------------------------------------------------------------------------

    def start(self) -> None:
        """Submit the job, without waiting until it starts.

        Raises
        ------
        ClusterError
            If it is refused.
        """
        super().start()
        if self._place.parent_pid is not None:
            self._send_heartbeat()
            threading.Thread(
                target=self._send_heartbeats, name="gives signs to a job", daemon=True
            ).start()

    def _send_heartbeat(self) -> None:
        """Tell the job that this process is still alive."""
        raise NotImplementedError

    def _send_heartbeats(self) -> None:
        while not self._ended.wait(OWNER_HEARTBEAT_PERIOD_S):
            try:
                self._send_heartbeat()
            except (OSError, QueueError) as error:  # such as an unreachable file system
                logger.warning("! the controller's job gets no sign of this process: %s", error)

    def _private_variables(self) -> dict[str, str]:
        names = [*self._batch.export]
        if is_postgresql(self._options.history.store):
            names += DATABASE_VARIABLES
        return chosen_variables(os.environ, names) | self._batch.environment

    def wait_ready(self, timeout_s: float = settings.START_TIMEOUT_S) -> None:
        """Wait until it listens, and can be reached from here.

        Raises
        ------
        ClusterError
            If its job ended instead, with the end of its log, or needs longer than `timeout_s`,
            with the reason that the system gives.
        """
        give_up_s = time.monotonic() + timeout_s
        info: ConnectionInfo | None = None
        while not self._was_ready:
            if self._ended.wait(self.ready_check_period_s):
                raise ClusterError(self.explain_end())
            info = info or self._connection_info()
            if info is not None and self._is_reached(info):
                self._was_ready = True
            elif time.monotonic() > give_up_s:
                raise ClusterError(self._why_not_ready(info, timeout_s))

    def _is_reached(self, info: ConnectionInfo) -> bool:
        return can_be_reached(info)

    def _connection_info(self) -> ConnectionInfo | None:
        place = self._place
        path = settings.connection_file(place.profile_dir, place.cluster_id, "client")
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
            f" The output of the job: {self._log_dir / 'job-1.log'}"
        )

    # -- its end ---------------------------------------------------------------------------

    def take(self, job_id: str, job: Job) -> None:
        """Update the state of its job."""
        super().take(job_id, job)
        if self._was_ready and self.has_failed:
            logger.error("%s", self.explain_end())

    def signal(self, signum: int) -> None:
        """Cancel the job; no other signal makes sense for a controller."""
        if signum not in (signal.SIGTERM, signal.SIGKILL, signal.SIGINT):
            raise ClusterError("a controller in a job accepts only signals that end it")
        self.terminate()

    def to_facts(self) -> LaunchedFacts:
        """Return the facts that another process needs to attach to it."""
        return LaunchedFacts(
            self.system.name,
            0,
            "",
            str(self._log),
            launcher_options=self.launcher_options,
            details={"jobs": " ".join(self._jobs)},
        )


class BatchController(ControllerInJob):
    """A controller that one batch system runs; a subclass names the system."""

    system: BatchSystem
    Options: ClassVar[type[BatchControllerOptions]] = BatchControllerOptions
    _batch: BatchControllerOptions

    @property
    def _owner_file(self) -> Path:
        """The heartbeat file, which tells the job that this process is alive."""
        return self._log_dir / "owner"

    def _send_heartbeat(self) -> None:
        self._owner_file.touch()

    def _scripts(self, variables: Path | None = None) -> list[tuple[JobPlan, str]]:
        place, batch = self._place, self._batch
        name = f"parallelz-{place.cluster_id or 'controller'}"
        request = request_of(self.system, batch, name, self._log_dir / "job-1.log", 1)
        fields: dict[str, str | int] = {
            "log_dir": str(self._log_dir),
            "profile_dir": str(place.profile_dir),
            "cluster_id": place.cluster_id,
        }
        script = script_of(self.system, batch, request, self._command(), fields, variables)
        return [(JobPlan(1, 1), script)]

    def _command(self) -> list[str]:
        place, options = self._place, self._options
        command = [self._batch.python or sys.executable]
        command += ["-P", "-m", "parallelz.launch.batch.controller_job"]
        command += ["--profile-dir", str(place.profile_dir), "--cluster-id", place.cluster_id]
        command += ["--socket-dir", place.socket_dir]
        command += as_arguments(options)
        command += ["--log", str(self._log_dir / "controller.log")]
        if place.parent_pid is not None:
            command += ["--owner-file", str(self._owner_file)]
            command += ["--owner-silence-s", f"{OWNER_SILENCE_S:g}"]
        return command


def can_be_reached(info: ConnectionInfo) -> bool:
    """Whether anything listens at one of the addresses of a controller."""
    if info.ipc_url and info.host_id == host_id():
        return Path(info.ipc_url.removeprefix("ipc://")).exists()
    for url in info.tcp_urls:
        parts = urlsplit(url)
        if parts.hostname in LOOPBACKS:
            continue  # a loopback address, but the controller is on another host
        try:
            address = (parts.hostname or "", parts.port or 0)
            with socket.create_connection(address, PROBE_TIMEOUT_S):
                return True
        except OSError:
            continue
    return False
