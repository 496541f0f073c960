"""The program of a batch job that runs a controller, and restarts it if it dies.

It writes the connection files, because only the job knows its host. A restarted controller runs
on the same host with the same files, so nothing is lost. When the job is cancelled or its owner
is gone, the controller is stopped gracefully, and the files of the cluster are removed.
"""

from __future__ import annotations

import contextlib
import logging
import os
import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from parallelz import settings
from parallelz.controller.options import ControllerOptions, controller_parser
from parallelz.errors import ClusterError, ParallelzError
from parallelz.launch import cluster_file
from parallelz.launch.cluster_file import ClusterFacts, NoCluster
from parallelz.launch.launcher import LaunchContext
from parallelz.launch.local.controller import LocalController
from parallelz.options.option import from_json
from parallelz.system.processes.process_signals import signals_named
from parallelz.transport.security import (
    ClusterSecrets,
    new_secrets,
    read_secrets,
    read_secrets_file,
    remove_runtime_dir,
    runtime_dir_of,
)

logger = logging.getLogger(__name__)

CHECK_PERIOD_S = 1.0
STOPPED_BY = signals_named("SIGTERM", "SIGINT", "SIGHUP", "SIGUSR1", "SIGUSR2")
"""Includes the signals that batch systems send before the walltime ends."""


class OwnerFile:
    """Detects that the owner of the cluster, which touches a file regularly, is gone.

    Only the clock of this host is used, because clocks of other hosts may differ.

    Parameters
    ----------
    silence_s
        The owner counts as gone if the file does not change for this long.
    now_s
        The current time of a monotonic clock.
    """

    def __init__(self, path: Path, silence_s: float, now_s: float) -> None:
        self._path = path
        self._silence_s = silence_s
        self._touched_ns = -1
        self._heard_s = now_s

    def is_silent(self, now_s: float) -> bool:
        """Return whether the heartbeat file has not been touched for too long, as of `now_s`.

        Call this regularly, because a touch only counts from when a call sees it.
        """
        with contextlib.suppress(OSError):  # this is not a sign of life
            if (touched_ns := self._path.stat().st_mtime_ns) != self._touched_ns:
                self._touched_ns, self._heard_s = touched_ns, now_s
        return now_s - self._heard_s > self._silence_s


class JobController(LocalController):
    """Runs and restarts the controller as a child process, from inside its batch job.

    It does not record restarts in the cluster file, which lists the job and not its processes.
    `runtime_dir` is the directory for the controller's socket on this host.
    """

    _module = "parallelz.controller.process"

    def __init__(
        self, place: LaunchContext, options: ControllerOptions, log: Path, runtime_dir: Path
    ) -> None:
        super().__init__(
            place._replace(socket_dir=str(runtime_dir)),
            options,
            # In the file, the controller is the job, whichever process runs in it.
            changing_facts=lambda: contextlib.nullcontext(facts_of(place)),
        )
        self.log = log


def facts_of(place: LaunchContext) -> ClusterFacts:
    """Return the content of the cluster file of the cluster that this job belongs to.

    A job may wait so long in the queue that its cluster is gone.

    Raises
    ------
    NoCluster
        If that cluster was stopped, even if another one has its id now.
    """
    facts = cluster_file.read(settings.cluster_file(place.profile_dir, place.cluster_id))
    if facts is None or facts.socket_dir != place.socket_dir or facts.is_stopping:
        raise NoCluster("the cluster was stopped before its controller's job had started")
    return facts


def serve(
    place: LaunchContext,
    options: ControllerOptions,
    log: Path,
    owner: OwnerFile | None,
    given: ClusterSecrets | None = None,
) -> int:
    """Inside a batch job, write the connection files and run the controller until it ends.

    Return the exit status. If `owner` is given, the controller is stopped when the program that
    has submitted the job no longer sends heartbeats.

    Parameters
    ----------
    given
        The secrets that the launcher has made. None: make them here.

    Raises
    ------
    ClusterError
        If it does not become ready. The message has the end of its log. Also if this job has
        run before, because clients and engines look for the controller on the earlier host.
    """
    facts_of(place)  # raises if the cluster was stopped
    if log.exists():
        # Remove what the killed controller has left on this host, if it ran here.
        with contextlib.suppress(ParallelzError, FileNotFoundError):
            earlier = read_secrets(place.profile_dir, place.cluster_id)
            remove_runtime_dir(runtime_dir_of(earlier))
        raise ClusterError(
            "the controller was lost when the batch system took its job from a host; started"
            " again, it would not be found: stop this cluster and start a new one"
        )
    runtime_dir = runtime_dir_of(given) if given else Path(cluster_file.unused_socket_dir())
    runtime_dir.mkdir(mode=0o700)
    try:
        kept = given and _for_this_pod(given)
        secrets = new_secrets(
            place.cluster_id, runtime_dir, options.network, options.heartbeat, kept
        )
        cluster_file.write_files(secrets, place.profile_dir)
        controller = JobController(place, options, log, runtime_dir)
        try:
            controller.start()
            controller.wait_ready()
            _await_end(controller, owner)
        finally:
            _ignore_signals()  # `release` may cancel this very job, which must still clean up
            controller.stop()
        if not controller.has_failed:
            cluster_file.release(
                place.profile_dir, place.cluster_id, socket_dir=place.socket_dir
            )
        code = controller.poll() or 0
        return code if code >= 0 else 128 - code
    finally:
        remove_runtime_dir(runtime_dir)


def _for_this_pod(given: ClusterSecrets) -> ClusterSecrets:
    """Return the secrets with IPv6 listening addresses, if this Kubernetes pod uses IPv6.

    The launcher, which has chosen the addresses in `given` outside the pod, could not know
    that.
    """
    if ":" not in os.environ.get("KUBERNETES_SERVICE_HOST", ""):
        return given
    urls = [url.replace("tcp://0.0.0.0:", "tcp://[::]:") for url in given.bind_urls]
    return replace(given, bind_urls=urls)


def _await_end(controller: LocalController, owner: OwnerFile | None) -> None:
    with contextlib.suppress(KeyboardInterrupt):
        while not controller.wait(CHECK_PERIOD_S):
            if owner is not None and owner.is_silent(time.monotonic()):
                logger.warning(
                    "! stops the controller, because the process that started it is gone"
                )
                return


def _ignore_signals() -> None:
    for each in STOPPED_BY:
        signal.signal(each, signal.SIG_IGN)


def _stop(number: int, frame: object) -> None:
    _ignore_signals()
    raise KeyboardInterrupt


def main(argv: Sequence[str] | None = None) -> int:
    """Run a cluster's controller inside a batch job, until it ends; return the exit status."""
    parser = controller_parser("parallelz.launch.batch.controller_job")
    parser.add_argument("--log", type=Path, required=True, help="log file of the controller")
    parser.add_argument(
        "--owner-file", type=Path, help="stop when this file is no longer touched"
    )
    parser.add_argument(
        "--owner-silence-s", type=float, help="how long the owner may be silent"
    )
    args = parser.parse_args(argv)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(process)d %(message)s")
    for number in STOPPED_BY:
        signal.signal(number, _stop)
    owner = None
    if args.owner_file is not None:
        owner = OwnerFile(args.owner_file, args.owner_silence_s, time.monotonic())
    place = LaunchContext(args.profile_dir, args.cluster_id, os.getpid(), args.socket_dir)
    options = from_json(args.options, ControllerOptions)
    try:
        given = None if args.file is None else read_secrets_file(args.file)
        return serve(place, options, args.log, owner, given)
    except ParallelzError as error:
        logger.error("! %s", error)
        return 1
    except KeyboardInterrupt:
        return 0


if __name__ == "__main__":
    sys.exit(main())
