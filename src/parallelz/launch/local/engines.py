"""Local processes, and engines on this host; controllers are in `controller`.

Each process gets its own session, so that Ctrl-C in a terminal reaches only the parent, which
then stops them gracefully. If that fails, the whole process group is killed. One thread per
process waits for it to exit.

A signal that arrives while a process is being spawned is deferred until its pid is recorded, so
that an interrupt never leaves an orphan.
"""

from __future__ import annotations

import contextlib
import logging
import os
import select
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

from parallelz import settings
from parallelz.engine.options import hash_seed_variables
from parallelz.errors import ClusterError
from parallelz.launch.cluster_file import ChangingFacts, ClusterFacts, LaunchedFacts
from parallelz.launch.launcher import (
    EngineSet,
    Launcher,
    Place,
    describe_code,
    describe_end,
    engines_command,
)
from parallelz.launch.pids import is_alive, process_started
from parallelz.options.option import as_variables
from parallelz.system.backoff import Backoff
from parallelz.system.calls import open_pidfd
from parallelz.system.cores import usable_core_count
from parallelz.system.forks import wait_for
from parallelz.system.signal_delay import signal_delay

logger = logging.getLogger(__name__)

RETRY_PAUSE_MIN_S = 0.5  # between attempts to restart while the system lacks resources
RETRY_PAUSE_MAX_S = 10.0
POLL_PERIOD_S = 0.1  # for a process whose exit the system does not announce
ANOTHER_BEGINS = "another one begins here"  # in a log that several processes have written


class LocalProcess(Launcher):
    """One process and its group; the base of local controllers and sets of engines.

    It is either our child (`_spawn`) or was started by another process (`_attach`).
    """

    _log_lines_shown = settings.LOG_LINES_SHOWN

    def __init__(self, place: Place, part: str, launcher_options: Mapping[str, Any]) -> None:
        super().__init__(place, part, launcher_options)
        self._name = f"the {part}"  # in messages
        self._returncode: int | None = None
        self._may_start = threading.RLock()  # held while a replacement is started
        self._is_unwanted = threading.Event()  # do not restart it

    def poll(self) -> int | None:
        """Return the exit code (negative: the signal), None while it runs."""
        return self._returncode if self._ended.done() else None

    def signal(self, signum: int) -> None:
        """Send a signal to the process alone."""
        if self.state == "running":
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, signum)

    def terminate(self) -> None:
        """Ask it to exit, without waiting. Calling this again does nothing."""
        with self._may_start:  # a replacement either exists by now, or never will
            self._is_unwanted.set()
            if not self._terminated:
                self._terminated = True
                self.signal(signal.SIGTERM)

    def stop(self, grace_s: float = settings.STOP_GRACE_S) -> None:
        """Ask it to exit and wait; after `grace_s`, kill its whole process group."""
        if self.state != "running":
            return
        self.terminate()
        if not self.wait(grace_s):
            self._kill_group()
            self.signal(signal.SIGKILL)  # in case it leads no group, like a command of a shell
            self.wait()

    def explain_end(self) -> str:
        """Return how it ended and its last output, for an error."""
        return describe_end(self._name, self.poll(), self.log, line_count=self._log_lines_shown)

    def _private_variables(self) -> dict[str, str]:
        """Return variables for the process that other users must not read."""
        return {}

    def _spawn(self, command: Sequence[str], pass_fds: Sequence[int] = ()) -> None:
        if self.pid:
            raise ClusterError(f"{self._name} was started already")
        keep_previous(self.log)

        def spawn() -> None:
            try:
                wait = self._open(command, pass_fds)
            except OSError as error:
                raise ClusterError(f"cannot start {self._name}: {error}") from error
            self._watch(wait)

        signal_delay.call_whole(spawn)

    def _open(
        self, command: Sequence[str], pass_fds: Sequence[int] = (), *, heading: str = ""
    ) -> Callable[[], int]:
        """Start a child process; return a function that waits for it to exit."""
        with open(self.log, "ab", opener=settings.open_private) as output:
            with contextlib.suppress(OSError):  # the disk is full: it can run all the same
                output.write(heading.encode())
                output.flush()
            variables = self._private_variables()
            fork = self._place.fork
            if fork and (pid := fork(command, variables, output.fileno(), pass_fds)):
                self.pid, self._started = pid, process_started(pid)
                return partial(wait_for, pid)
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=os.environ | variables,
                start_new_session=True,
                pass_fds=pass_fds,
            )
        try:
            self.pid, self._started = process.pid, process_started(process.pid)
        except OSError:
            process.kill()
            process.wait()
            raise
        return process.wait

    def _attach(self, facts: LaunchedFacts) -> None:
        self.pid, self._started, self.log = facts.pid, facts.started, Path(facts.log)
        if is_alive(facts.pid, facts.started):
            self._watch(lambda: _wait_for_non_child(facts.pid, facts.started))
        else:
            self._end(0)

    def _watch(self, wait: Callable[[], int]) -> None:
        def follow() -> None:
            try:
                self._follow(wait)
            finally:  # whatever fails here, no waiter may hang
                self._note_end()

        threading.Thread(target=follow, name=f"waits for {self._name}", daemon=True).start()

    def _follow(self, wait: Callable[[], int]) -> None:
        """Wait for the process to exit, in a separate thread."""
        self._end(wait())

    def _replace(
        self,
        changing: ChangingFacts,
        start: Callable[[ClusterFacts, str], Callable[[], int] | None],
        how: str,
    ) -> Callable[[], int] | None:
        """Start a replacement, as soon as the system has the resources.

        Parameters
        ----------
        changing
            For recording the new process.
        start
            Starts it with this heading for its log, and records it in the facts. Returns a
            function that waits for it to exit; None: do not restart.
        how
            This one has ended.

        Returns
        -------
        Callable or None
            As `start`.
        """
        backoff = Backoff(RETRY_PAUSE_MIN_S, RETRY_PAUSE_MAX_S)
        while True:
            try:
                wait = self._replace_now(changing, start, how)
            except OSError as error:  # no disk space or no memory, which is transient
                logger.warning(
                    "%s %s. It cannot be started again yet; the next attempt follows soon: %s",
                    *(self._name, how, error),
                )
            else:
                if wait is not None:
                    logger.warning("%s %s; started again (pid %d)", self._name, how, self.pid)
                return wait
            if self._is_unwanted.wait(backoff.after()):
                return None

    def _replace_now(
        self,
        changing: ChangingFacts,
        start: Callable[[ClusterFacts, str], Callable[[], int] | None],
        how: str,
    ) -> Callable[[], int] | None:
        before = self.pid, self._started
        wait: Callable[[], int] | None = None
        try:
            with changing() as facts, self._may_start:
                if not (facts.is_stopping or self._is_unwanted.is_set()):
                    wait = start(facts, f"= {self._name} {how}; {ANOTHER_BEGINS}\n")
        except (ClusterError, FileNotFoundError) as error:
            if isinstance(error.__cause__, OSError):  # the cluster file cannot be read now
                raise error.__cause__ from None
            return None  # another process has stopped the cluster and removed its files
        except OSError:
            if wait is not None:  # it is not recorded, so no command could stop it
                self._kill_session()
                wait()
                self.pid, self._started = before
            raise
        return wait

    def _end(self, returncode: int) -> None:
        self._returncode = returncode
        self._note_end()

    def _kill_group(self) -> None:
        # Already gone, or (macOS) only zombies are left.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self.pid, signal.SIGKILL)

    def _kill_session(self) -> None:
        """Kill all its descendants, in any process group, unless they left the session."""
        for pid in _session_pids(self.pid):
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signal.SIGKILL)


class Leftovers:
    """Orphans whose parent was killed. They either exit on their own, or are killed later."""

    def __init__(self) -> None:
        self._started: dict[int, str] = {}  # by pid
        self._timers: list[threading.Timer] = []

    def add(self, pids: Iterable[int], linger_s: float) -> None:
        """Kill these processes after a delay, if they are still running."""
        found = {pid: started for pid in pids if (started := process_started(pid))}
        if not found:
            return
        self._started |= found
        timer = threading.Timer(linger_s, _kill, [found])
        timer.daemon = True
        self._timers.append(timer)
        timer.start()

    def kill(self) -> None:
        """Kill all of them now."""
        for timer in self._timers:
            timer.cancel()
            timer.join()
        self._timers.clear()
        _kill(self._started)
        self._started.clear()


class LocalEngines(EngineSet, LocalProcess):
    """A set of engines on this host, under one supervisor.

    Launchers whose sets depend on one local process inherit from this class.
    """

    linger_s: ClassVar[float] = settings.HAND_OVER_S + 1.0
    """How long processes may outlive one that was killed, to hand over their results."""

    def _configure(self) -> None:
        self._name = f"engine set {self._set_id}"
        self._changing_facts: ChangingFacts | None = None
        self._leftovers = Leftovers()

    @classmethod
    def default_count(cls, launcher_options: Mapping[str, Any]) -> int:
        """Return the default number of engines: one per usable core."""
        return usable_core_count()

    def start(self) -> None:
        """Start them, without waiting until they are ready."""
        # One log per engine, in a directory that belongs to the set, so that logs do not pile
        # up. Those of the previous set are kept until the next one starts.
        log_dir = self.log.with_suffix("")
        shutil.rmtree(log_dir, ignore_errors=True)
        log_dir.mkdir()
        self._spawn(self._command(str(log_dir)))

    def keep_alive(self, changing_facts: ChangingFacts) -> None:
        """From now on, replace the process if it is killed, and record the replacement."""
        if self.options.restart:
            self._changing_facts = changing_facts

    def _follow(self, wait: Callable[[], int]) -> None:
        following: Callable[[], int] | None = wait
        returncode, pauses = 0, Backoff()
        while following is not None:
            began_s = time.monotonic()
            returncode = following()
            following = None
            if self._was_killed(returncode):
                pause_s = pauses.after(time.monotonic() - began_s)
                following = self._start_again(returncode, pause_s)
        self._end(returncode)

    def _was_killed(self, returncode: int) -> bool:
        """Whether the set ended because a process was killed, and not on request."""
        return returncode < 0

    def _start_again(self, returncode: int, pause_s: float) -> Callable[[], int] | None:
        """Restart the set after its process was killed; return a function that waits for it."""
        if self._changing_facts is None or self._is_unwanted.wait(pause_s):
            return None
        with contextlib.suppress(OSError):  # no more files can be opened
            self._leftovers.add(_session_pids(self.pid), self.linger_s)
        following = self._replace(
            self._changing_facts, self._open_successor, describe_code(returncode)
        )
        if following is None:  # the set was stopped
            self._leftovers.kill()
        return following

    def _open_successor(self, facts: ClusterFacts, heading: str) -> Callable[[], int] | None:
        if facts.engine_sets.get(self._set_id) != self.to_facts():
            return None
        wait = self._open(self._command(str(self.log.with_suffix(""))), heading=heading)
        facts.engine_sets[self._set_id] = self.to_facts()
        return wait

    def _private_variables(self) -> dict[str, str]:
        return as_variables(self.options) | hash_seed_variables()

    def _command(self, log_dir: str) -> list[str]:
        # The connection file exists, unless the cluster was stopped already.
        flags = {"wait_s": 0, "log_dir": log_dir, "parent_pid": self._place.parent_pid}
        return engines_command(self._place, self.options, "", n=self.n, **flags)

    def signal(self, signum: int) -> None:
        """Send a signal to each engine, or to the supervisor if it would terminate them."""
        if signum in (signal.SIGTERM, signal.SIGKILL):
            super().signal(signum)
            return
        if self.state == "running":
            for pid in _children(self.pid):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signum)

    def stop(self, grace_s: float = settings.STOP_GRACE_S) -> None:
        """Ask the supervisor to stop its engines and wait; then kill what is left."""
        was_running = self.state == "running"
        super().stop(grace_s)
        if was_running:
            self._kill_session()  # an engine that its supervisor could not end
        self._leftovers.kill()


class LocalWatcher(LocalProcess):
    """The background process that restarts the controller of a daemonized cluster."""

    def start(self) -> None:
        """Do nothing, because ``ipclusterz start`` makes itself the watcher."""

    def wait_for_exit(self, facts: LaunchedFacts) -> None:
        """Wait until this watcher has noticed that its cluster was stopped, and has exited."""
        self._attach(facts)
        if not self.wait(settings.STOP_GRACE_S):
            self.stop()


def _wait_for_non_child(pid: int, started: str) -> int:
    # Unlike psutil's `wait`, this does not wait for the parent to reap it, which may never
    # happen.
    try:
        descriptor = open_pidfd(pid)
    except OSError:  # it has just exited, or this system has no pidfds
        while is_alive(pid, started):
            time.sleep(POLL_PERIOD_S)
        return 0
    poller = select.poll()
    poller.register(descriptor, select.POLLIN)
    poller.poll()
    os.close(descriptor)
    return 0


def _children(pid: int) -> list[int]:
    import psutil

    try:
        return [child.pid for child in psutil.Process(pid).children()]
    except psutil.NoSuchProcess:
        return []


def _kill(started: Mapping[int, str]) -> None:
    for pid, when in started.items():
        if is_alive(pid, when):
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signal.SIGKILL)


def _session_pids(session_id: int) -> list[int]:
    """Return the processes of a session, whose id is the pid of its leader."""
    found: list[int] = []
    for pid in _all_pids():
        with contextlib.suppress(ProcessLookupError, PermissionError):
            if os.getsid(pid) == session_id:
                found.append(pid)
    return found


def _all_pids() -> list[int]:
    if sys.platform == "linux":
        return [int(name) for name in os.listdir("/proc") if name.isdecimal()]
    import psutil

    return psutil.pids()


def keep_previous(log: Path) -> None:
    """Rotate a log: start a new one and keep the previous one, two at most per process."""
    with contextlib.suppress(FileNotFoundError):
        log.replace(log.with_suffix(".log.previous"))
