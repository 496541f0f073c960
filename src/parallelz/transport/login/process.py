"""One run of ``ssh`` with the agent behind it, and why it has failed."""

from __future__ import annotations

import contextlib
import logging
import re
import subprocess
import threading
import time
from collections import deque
from typing import IO, cast

import msgspec

from parallelz.errors import ClusterError
from parallelz.safe_strings import printable
from parallelz.system.output import streams
from parallelz.system.output.log_tee import LOG_LINES_SHOWN
from parallelz.system.processes.forks import closed_in_workers
from parallelz.system.processes.prompts import start_shielded
from parallelz.transport.login.greeting import MARK, Greeting, how_to_create
from parallelz.transport.login.multiplexer import (
    WAKE_PERIOD_S,
    Multiplexer,
    in_thread,
    write_all,
)
from parallelz.transport.login.script import LOGGED_IN, Site
from parallelz.transport.tunnel import SSHServer, check_ssh

logger = logging.getLogger(__name__)

CONNECT_TIMEOUT_S = 10
NOTICE_S = 15.0
START_TIMEOUT_S = 300.0  # for `setup` and the first import, on a slow file server
END_TIMEOUT_S = 2.0
SSH_FAILED, NOT_RUNNABLE = 255, (126, 127)  # exit codes
_REFUSAL = re.compile(r"Permission denied|authentication failures|key verification failed")


class LoginRefused(ClusterError):
    """The SSH server has refused the login, or its key is unknown; the user must mend that.

    Further attempts might get the account locked.
    """


class LoginProcess:
    """An ``ssh`` process that logs in to a host, and starts the agent of parallelz there.

    After creating it, call `wait_ready`, and `close` in any case.

    Parameters
    ----------
    may_prompt
        Whether ssh may ask the user for a password or a second factor.
    """

    def __init__(self, site: Site, *, may_prompt: bool) -> None:
        self._site, self._may_prompt = site, may_prompt
        self._said: deque[str] = deque(maxlen=LOG_LINES_SHOWN)
        self._is_logged_in = False
        self._greeting: Greeting | None = None
        self._has_answered = threading.Event()
        self._process = ssh = start_shielded(self._command(), keeps_terminal=may_prompt)
        self._pipes = cast("tuple[IO[bytes], ...]", (ssh.stdin, ssh.stdout, ssh.stderr))
        outgoing, incoming, errors = self._pipes
        closed_in_workers(outgoing)
        self.multiplexer = Multiplexer(incoming, outgoing)
        self._error_reader = in_thread(self._read_errors, errors)
        in_thread(self._run, incoming, outgoing)

    @property
    def last_words(self) -> str:
        """The last lines that ssh or the start script on the other host has printed."""
        return "\n".join(self._said.copy())

    def wait_ready(self) -> None:
        """Wait for the agent; raise ClusterError with the cause if it does not come."""
        host, since_s, has_told = self._site.host, time.monotonic(), False
        while not self._has_answered.wait(WAKE_PERIOD_S):
            if self._may_prompt and not self._is_logged_in:
                since_s = time.monotonic()  # the user may be typing
            waited_s = time.monotonic() - since_s
            step = "setup and Python" if self._is_logged_in else "the login"
            if waited_s > START_TIMEOUT_S:
                raise ClusterError(
                    f"{step} on {host} took more than {START_TIMEOUT_S:g} s\n{self.last_words}"
                )
            if waited_s > NOTICE_S and not has_told:
                has_told = True
                logger.warning("Still waiting for %s on %s. %s", step, host, self.last_words)
        if self._greeting is None:
            self.close()
            raise self._failure()
        self._greeting.check(host)
        self._said.clear()

    def close(self) -> None:
        """End ssh after the queued messages are sent; kill it if it does not exit."""
        self.multiplexer.close()
        if not self._has_answered.is_set():
            self._process.terminate()  # at a prompt, ssh then restores the terminal
        try:
            self._process.wait(END_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        if self._error_reader is not threading.current_thread():
            self._error_reader.join(WAKE_PERIOD_S)

    def disown(self) -> None:
        """In a forked child, close the inherited pipes without ending the parent's login."""
        for pipe in self._pipes:
            pipe.close()

    def _command(self) -> list[str]:
        server = SSHServer.of(self._site.host)
        check_ssh()
        configured = server.configuration()
        # The limit would include the time at the prompts of a jump host.
        proxy_may_prompt = self._may_prompt and configured.keys() & {
            "proxyjump",
            "proxycommand",
        }
        options = ["-oClearAllForwardings=yes"]  # leave those ports to the user's own logins
        if configured.get("connecttimeout", "none") == "none" and not proxy_may_prompt:
            options.append(f"-oConnectTimeout={CONNECT_TIMEOUT_S}")
        if self._may_prompt:
            options.append(f"-oBatchMode={configured.get('batchmode', 'no')}")
        return [*server._replace(arguments=tuple(options)).command(), "sh"]

    def _run(self, incoming: IO[bytes], outgoing: IO[bytes]) -> None:
        with contextlib.suppress(OSError, ValueError):  # ssh has exited, or this is closed
            write_all(outgoing, self._site.script())
        try:
            for line in map(_text_of, incoming):
                if line.startswith(MARK):
                    self._greeting = msgspec.json.decode(line[len(MARK) :], type=Greeting)
                    break
                if line:
                    self._said.append(line)
        finally:
            self._has_answered.set()
        self.multiplexer.run()

    def _read_errors(self, errors: IO[bytes]) -> None:
        with errors:
            for line in filter(None, map(_text_of, errors)):
                if line.endswith(LOGGED_IN):
                    self._is_logged_in = True
                    self._said.clear()
                    continue
                self._said.append(line)
                if self._may_prompt and not self._is_logged_in:
                    streams.write("stderr", f"{line}\n")  # it may explain the next prompt

    def _failure(self) -> ClusterError:
        host, code = self._site.host, self._process.returncode
        said = self.last_words or f"ssh ended with exit code {code}"
        if not self._is_logged_in:
            text = f"cannot log in to {host}: {said}\nCheck that `ssh {host}` works"
            if not _REFUSAL.search(said):
                return ClusterError(text)
            if not self._may_prompt:
                text += (
                    " without a question, because ssh has no terminal here. If it needs a"
                    " password or a second factor, see docs/batch.md#from-your-laptop"
                )
            return LoginRefused(text)
        if code == SSH_FAILED or code < 0:
            return ClusterError(f"the connection to {host} broke: {said}")
        if code in NOT_RUNNABLE:
            python = self._site.python or "Python"
            return ClusterError(f"cannot run {python} on {host}: {said}\n{how_to_create()}")
        if code == 0:
            said += (
                "\nThe shell ended early, without an error. If your login profile there starts"
                " another program, do that only at a terminal: [ -t 0 ] && exec tmux"
            )
        return ClusterError(f"cannot start Python on {host}:\n{said}")


def _text_of(line: bytes) -> str:
    return printable(line.decode(errors="replace").rstrip())
