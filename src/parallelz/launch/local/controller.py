"""A controller on this host, which is restarted if it dies unexpectedly.

The thread that waits for its end restarts it with the same files and ``--resume``, under the
lock of the cluster file. So a command that stops the cluster at that moment either finds the
new process in the file or prevents its start. A separate process for that would only be one
more that can be killed. Callers see one controller: `pid` is that of the latest process, and
`state`, `wait` and `on_stop` refer to the end of the last one.
"""

from __future__ import annotations

import contextlib
import logging
import os
import signal
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Self

from parallelz import settings
from parallelz.controller.options import ControllerOptions, controller_command
from parallelz.errors import ClusterError
from parallelz.launch.cluster_file import ChangingFacts, ClusterFacts
from parallelz.launch.launcher import Fork, LaunchedController, describe_code, describe_end
from parallelz.launch.local.engines import LocalProcess
from parallelz.system.processes.children import number_for_child, wait_for_pipe
from parallelz.system.processes.commands import arguments_of
from parallelz.system.processes.process_signals import SIGKILL
from parallelz.system.restart_limit import RestartLimit
from parallelz.transport.security import read_secrets

if TYPE_CHECKING:
    from parallelz.launch.local.tombstone import Tombstone

logger = logging.getLogger(__name__)

ENDS_WHEN_ASKED = (0, -signal.SIGTERM, -signal.SIGINT)
"""Exit codes of a controller that was told to end, perhaps before it could handle that."""


class LocalController(LaunchedController, LocalProcess):
    """Starts a controller on this host, and restarts it if it dies unexpectedly.

    The controller's connection files must exist before it starts.
    """

    makes_files = False
    _module = "parallelz.cli.ipcontrollerz"  # which removes the cluster's files at its end

    def _configure(self) -> None:
        self._ready_fd: int | None = None
        self._restart_limit = RestartLimit()
        self._may_restart = True
        self._verdict = ""  # why it was not restarted
        self._tombstone: Tombstone | None = None

    @property
    def has_failed(self) -> bool:
        """Whether the controller has died unexpectedly, and restarting it was given up.

        That happens if it dies too often, or its program cannot be run.
        """
        return self._verdict != "" and self.state == "after"

    def start(self) -> None:
        """Start the controller process, and return without waiting until it listens."""
        self._ready_fd, writer = os.pipe()
        try:
            self._spawn(self._command(ready_fd=number_for_child(writer)), [writer])
        except BaseException:
            self._close_ready_fd()
            raise
        finally:
            os.close(writer)

    def adopted(self, options: ControllerOptions, changing_facts: ChangingFacts) -> Self:
        """Return a launcher that takes over a controller that another process has started.

        This process then restarts the controller if it dies, or at once if it is dead already.
        """

        def wait_for_exit() -> int:
            self.wait()
            # Only a parent learns the code. If the end was meant, the cluster file shows that.
            return -SIGKILL

        own = type(self)(
            self._place,
            options,
            launcher_options=self.launcher_options,
            changing_facts=changing_facts,
        )
        own.pid, own._started, own._was_ready = self.pid, self._started, True
        own._wait_for_exit = wait_for_exit
        own._watch()
        return own

    def _fork(
        self, fork: Fork, command: Sequence[str], log: int, fds: Sequence[int]
    ) -> int | None:
        is_successor = bool(self.pid)  # by then, the program runs threads
        return None if is_successor else fork.controller(arguments_of(command), log, fds)

    def _command(self, *, ready_fd: int | None = None, resume: bool = False) -> list[str]:
        place = self._place
        return controller_command(
            self._module,
            self._options,
            profile_dir=place.profile_dir,
            cluster_id=place.cluster_id,
            socket_dir=place.socket_dir,
            parent_pid=place.parent_pid,
            ready_fd=ready_fd,
            resume=resume,
        )

    def wait_ready(self, timeout_s: float = settings.START_TIMEOUT_S) -> None:
        """Wait until the controller listens; raise ClusterError if it exits or takes too long.

        A controller that dies is restarted only if this wait has succeeded.
        """
        if self._ready_fd is None:
            return
        ready = wait_for_pipe(self._ready_fd, timeout_s)
        said = os.read(self._ready_fd, 64) if ready else b""
        self._close_ready_fd()
        if said:
            self._was_ready = True
            return
        if ready:
            # The pipe is closed, so the exit code will be known soon.
            self.wait(settings.LINGER_S)
        raise ClusterError(self.explain_end())

    def _close_ready_fd(self) -> None:
        if self._ready_fd is not None:
            os.close(self._ready_fd)
            self._ready_fd = None

    def leave(self) -> None:
        """Leave the controller running, but do not restart it any more if it dies.

        Call this when this process is about to exit and the cluster is to outlive it. It waits
        for a restart that is under way.
        """
        with self._may_start:
            self._is_unwanted.set()

    def stop(self, grace_s: float = settings.STOP_GRACE_S) -> None:
        """Stop the controller for good, and wait until it has exited.

        After `grace_s` seconds, kill it and its process group. If it had already failed, close
        the listener that has been telling clients and engines why.
        """
        super().stop(grace_s)
        if self._tombstone is not None:
            self._tombstone.close()
            self._tombstone = None
        self._close_ready_fd()

    def explain_end(self) -> str:
        return describe_end(self._name, self.poll(), self.log, more=self._verdict)

    # -- in the thread that waits ------------------------------------------------------------

    def _start_again(self, returncode: int, lasted_s: float) -> bool:
        if returncode in ENDS_WHEN_ASKED or not self._was_ready or self._changing_facts is None:
            return False
        killed_after_s = lasted_s if returncode == -SIGKILL else 0.0
        self._may_restart = self._restart_limit.allows_restart(time.monotonic(), killed_after_s)
        how = describe_code(returncode)
        if self._replace(self._changing_facts, how):
            return True
        if self._verdict:
            logger.error(
                "%s", describe_end(self._name, returncode, self.log, more=self._verdict)
            )
            # The cluster may have been stopped meanwhile, or the file cannot be read now.
            with contextlib.suppress(ClusterError, OSError):
                from parallelz.launch.local.tombstone import Tombstone  # it imports ZeroMQ

                secrets = read_secrets(self._place.profile_dir, self._place.cluster_id)
                reason = describe_end("it", returncode, self.log, more=self._verdict)
                self._tombstone = Tombstone(secrets, reason)
        return False

    def _open_successor(self, facts: ClusterFacts, heading: str) -> bool:
        if not self._may_restart:
            self._verdict = self._restart_limit.verdict
            return False
        try:
            self._open(self._command(resume=True), heading=heading)
        except (FileNotFoundError, PermissionError) as error:
            self._verdict = f"It cannot be started again: {error}."
            return False
        facts.controller = self.to_facts()
        return True
