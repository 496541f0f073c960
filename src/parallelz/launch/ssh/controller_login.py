"""The process that holds the SSH login of a controller on another host.

It writes the connection files on this host as soon as the controller has its secrets, and logs
in again when a login breaks. It ends with the controller and returns the same exit code.
"""

from __future__ import annotations

import argparse
import contextlib
import logging
import os
import secrets as randomness
import select
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from parallelz import settings
from parallelz.controller.options import controller_parser
from parallelz.errors import ParallelzError
from parallelz.launch import cluster_file
from parallelz.launch.launcher import describe_code
from parallelz.launch.ssh.controller import (
    SSHController,
    SSHControllerOptions,
    profile_dir_there,
)
from parallelz.launch.ssh.engines import (
    LAUNCHER_VARIABLE,
    SSH_FAILED,
    describe_login,
    in_any_shell,
    python_script,
    server_of,
)
from parallelz.system.backoff import Backoff
from parallelz.system.calls import signal_pipe
from parallelz.system.processes.commands import module_arguments
from parallelz.system.processes.parenthood import is_orphan
from parallelz.system.processes.process_signals import SIGCHLD
from parallelz.system.sockets import new_unix_socket
from parallelz.transport import remote_controller as remote
from parallelz.transport.remote_controller import Lines, StartOrder
from parallelz.transport.security import (
    ClusterSecrets,
    read_secrets,
    runtime_dir_of,
    write_secrets,
)
from parallelz.transport.sockets import host_id
from parallelz.transport.tunnel import local_forwarding

logger = logging.getLogger(__name__)

CHECK_PERIOD_S = 1.0
FORWARDING_TIMEOUT_S = 10.0
PAUSE_FIRST_S, PAUSE_MAX_S = 0.25, 15.0  # before logging in again
STEADY_S = 10.0  # a login that lasted this long did not fail at its start
END_GRACE_S = 0.9 * settings.STOP_GRACE_S  # then the login itself is ended

SSH_OPTIONS = (
    *("-o", "LogLevel=ERROR"),  # no message for each attempt to reach a restarting controller
)
WATCHDOG = module_arguments("parallelz.controller.watchdog")


def seen_from_here(cluster: ClusterSecrets, socket_path: str) -> ClusterSecrets:
    """Return a remote controller's connection info, changed for processes on this host.

    They connect to `socket_path`, a local Unix socket that ssh forwards to the controller.
    """
    # ssh forwards only the socket of ZeroMQ.
    here = {"ipc_url": f"ipc://{socket_path}", "has_plain_socket": False, "host_id": host_id()}
    infos = {role: replace(info, **here) for role, info in cluster.infos.items()}
    return replace(cluster, infos=infos)


class ControllerKeeper:
    """Keeps a controller running on another host, and logs in again whenever SSH breaks.

    `args` are the command-line arguments, as parsed by `controller_parser`.
    """

    def __init__(self, options: SSHControllerOptions, args: argparse.Namespace) -> None:
        self._order = _order(args, options)
        self._options = options
        self._profile_dir: Path = args.profile_dir
        self._socket_path = f"{args.socket_dir}/controller.sock"  # leads to the controller
        self._ready_fd: int | None = args.ready_fd
        self._parent_pid: int | None = args.parent_pid
        self._was_ready: bool = args.resume
        self._is_ending = False
        self._cannot_be_used = False
        self._give_up_s = 0.0
        self._orders_fd: int | None = None  # the input of the running login
        self._answers: Lines | None = None  # its output, until that ends
        self._waking = signal_pipe(signal.SIGTERM, signal.SIGINT, SIGCHLD)

    def run(self) -> int:
        """Start the controller through SSH, and block until it has ended for good.

        If the connection breaks after the controller was ready, log in again with a backoff, so
        that the cluster survives a network outage. A failure before that is final. Return 0
        after a requested stop, and otherwise the remote exit status, or 1 if ssh itself has
        failed.
        """
        backoff = Backoff(PAUSE_FIRST_S, PAUSE_MAX_S, STEADY_S)
        while not self._is_ending:
            started_s = time.monotonic()
            try:
                process = self._log_in()
            except OSError as error:  # such as too many processes, which may pass
                if not self._was_ready:
                    raise
                logger.warning("! cannot start ssh now, trying again later: %s", error)
                code = SSH_FAILED
            else:
                code = self._follow(process)
            if self._is_ending:
                return 0
            is_lost = code in (SSH_FAILED, remote.LOST) or code < 0
            if not (is_lost and self._was_ready) or self._cannot_be_used:
                what = "the login" if is_lost else "the controller"
                logger.error("! %s: %s %s", self._options.host, what, describe_login(code))
                return code if 0 <= code < SSH_FAILED else 1
            pause_s = backoff.after(time.monotonic() - started_s)
            logger.warning(
                "! %s: the login %s; logging in again", self._options.host, describe_code(code)
            )
            until_s = time.monotonic() + pause_s
            while not self._is_ending and (left_s := until_s - time.monotonic()) > 0:
                self._wait(left_s)
        return 0

    def _log_in(self) -> subprocess.Popen[bytes]:
        server = server_of(self._options, self._options.host)
        there = Path(self._order.runtime_dir) / "controller.sock"
        command = server.command(
            *SSH_OPTIONS, local_forwarding(Path(self._socket_path), str(there))
        )
        script, first = python_script(self._options, WATCHDOG)
        command.append(in_any_shell(script))
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert process.stdin is not None
        assert process.stdout is not None
        self._orders_fd, self._answers = process.stdin.fileno(), Lines(process.stdout.fileno())
        os.set_blocking(self._orders_fd, False)  # the login may be stuck
        self._say(first + msgspec.json.encode(self._order))
        logger.info("= logging in to %s", self._options.host)
        return process

    def _say(self, line: bytes) -> None:
        if self._orders_fd is not None:
            with contextlib.suppress(BlockingIOError, BrokenPipeError):
                os.write(self._orders_fd, line + b"\n")

    def _follow(self, process: subprocess.Popen[bytes]) -> int:
        """Look after the ssh `process` of a remote controller; return its exit code.

        Meanwhile, send heartbeats, which tell the other host that this one is still there.
        """
        sign_s = 0.0
        while process.poll() is None:
            if time.monotonic() > sign_s:
                self._say(remote.STILL_HERE)
                sign_s = time.monotonic() + remote.SIGN_PERIOD_S
            self._wait(CHECK_PERIOD_S)
            if self._is_ending and time.monotonic() > self._give_up_s:
                process.terminate()
        with process:  # which closes its pipes
            while self._answers is not None:  # its last messages
                self._receive(self._answers)
            self._orders_fd = None
        return process.returncode

    def _wait(self, timeout_s: float) -> None:
        """Wait up to `timeout_s` for a signal or for output from the remote host; handle it."""
        watched = [self._waking] if self._answers is None else [self._waking, self._answers.fd]
        found = select.select(watched, [], [], timeout_s)[0]
        signals = os.read(self._waking, 4096) if self._waking in found else b""
        if signal.SIGTERM in signals or signal.SIGINT in signals:
            self._end("received a signal")
        if is_orphan(self._parent_pid):
            self._end("the process that started it is gone")
        if self._answers is not None and self._answers.fd in found:
            self._receive(self._answers)

    def _end(self, reason: str) -> None:
        if not self._is_ending:
            logger.info("= stops the controller: %s", reason)
            self._is_ending = True
            self._give_up_s = time.monotonic() + END_GRACE_S
            self._say(remote.END)

    def _receive(self, answers: Lines) -> None:
        if (lines := answers.receive()) is None:
            self._answers = None
        for line in lines or ():
            marked, mark, said = line.partition(remote.MARK)
            if marked or not mark:
                logger.info("= message from the other host: %s", line.decode(errors="replace"))
            elif said == remote.READY:
                self._became_ready()
            else:
                self._take_secrets(msgspec.json.decode(said, type=ClusterSecrets))

    def _take_secrets(self, cluster: ClusterSecrets) -> None:
        write_secrets(seen_from_here(cluster, self._socket_path), self._profile_dir)
        # The next login must continue with the same secrets and the history.
        self._order = replace(self._order, secrets=cluster, resume=True)

    def _became_ready(self) -> None:
        logger.info("= the controller on %s is ready", self._options.host)
        if why := why_not_forwarded(self._socket_path):
            logger.error("! %s does not allow socket forwarding: %s", self._options.host, why)
            self._cannot_be_used = not self._was_ready
            self._say(remote.END)
            return
        self._was_ready = True
        if self._ready_fd is not None:
            with contextlib.suppress(BrokenPipeError):
                os.write(self._ready_fd, b"ready\n")
            os.close(self._ready_fd)
            self._ready_fd = None


def why_not_forwarded(socket_path: str) -> str:
    """Return why ssh does not forward a local socket to the controller, or "" if it does.

    An SSH server may forbid such forwarding although the login works, and then no local client
    could connect.
    """
    with new_unix_socket() as probe:
        probe.settimeout(FORWARDING_TIMEOUT_S)
        try:
            probe.connect(socket_path)
            # The controller's libzmq sends the first byte.
            return "" if probe.recv(1) else "sshd has closed it (AllowStreamLocalForwarding)"
        except OSError as error:
            return str(error)


def _order(args: argparse.Namespace, options: SSHControllerOptions) -> StartOrder:
    try:
        kept = read_secrets(args.profile_dir, args.cluster_id)
    except FileNotFoundError:
        kept = None
    # A name that nobody can guess, because /tmp is shared by all users there.
    runtime_dir = Path(f"/tmp/parallelz-{randomness.token_hex(16)}")
    return StartOrder(
        str(runtime_dir if kept is None else runtime_dir_of(kept)),
        profile_dir_there(options, args.profile_dir),
        args.cluster_id,
        args.options,
        kept,
        args.resume,
    )


def main(argv: Sequence[str] | None = None) -> int:
    """Run the local process that keeps a controller running on another host through SSH.

    Return the controller's exit status. The cluster's files are removed after a clean exit or
    if the parent is gone, but kept after a crash, so that the controller can be restarted.
    """
    args = controller_parser("parallelz.launch.ssh.controller_login").parse_args(argv)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(process)d %(message)s")
    profile_dir = args.profile_dir
    which = {"socket_dir": args.socket_dir, "owner_pid": args.parent_pid}
    is_orderly = False
    try:
        cluster_file.join_launched(profile_dir, args.cluster_id, **which, launcher="ssh")
        told = msgspec.json.decode(os.environ.pop(LAUNCHER_VARIABLE))
        code = ControllerKeeper(SSHController.check(told), args).run()
        is_orderly = code == 0
        return code
    except ParallelzError as error:
        logger.error("! %s", error)
        return 1
    finally:
        # Keep the files after a crash, because the user may restart the controller.
        if is_orderly or is_orphan(args.parent_pid):
            cluster_file.release(profile_dir, args.cluster_id, **which)


if __name__ == "__main__":
    sys.exit(main())
