"""Watches what a task does outside Python: its subprocesses, output, memory and directory.

The main thread checks these after each task, and the I/O thread does while a long task is
running. A check costs a few system calls, which the shortest items of a map cannot afford.
After a few such items, the main thread only checks after each *turn*, a sequence of items that
run back to back, unless an item starts a subprocess or runs long.
"""

from __future__ import annotations

import contextlib
import functools
import math
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from parallelz.serialize.functions.initializers import after_step
from parallelz.serialize.modules.program_environment import follower
from parallelz.system.processes import descendants
from parallelz.system.processes.descendants import (
    END_GRACE_S,
    Process,
    ProcessTree,
    clock,
    may_have_child,
)
from parallelz.system.processes.process_memory import own_pages, reset_peak
from parallelz.system.processes.process_signals import SIGKILL
from parallelz.system.python import internals
from parallelz.worker.hints import working_directory
from parallelz.worker.killed_programs import KilledPrograms
from parallelz.worker.output.capture import output

SHORT_S = 200e-6  # no task starts a process faster
SHORT_COUNT_MAX = 4
BRIEF_S = 0.01  # an item that takes less, and seems to have done nothing, gets only a glance
MEASURED_S = 0.25  # a task that takes this long reports its peak memory
PERIOD_S = 0.1  # between the I/O thread's looks at a long task
LONG_S = 0.2  # the first comes by then
EARLY_S = 0.05  # if the I/O thread is awake anyway, it looks so much earlier
IDLE_PERIOD_S = 1.0  # between looks, once no task has run for so long
PAUSE_FACTOR = 30  # between measurements, in multiples of the CPU time that one takes
_HELPERS = ("multiprocessing.forkserver", "resource_tracker")  # later tasks need them, too


class TaskMonitor:
    """Collects a task's low-level output and peak memory, and ends its subprocesses on a stop.

    Low-level output is what C code and subprocesses write past `sys.stdout`. A task that is
    cancelled leaves no programs running.

    Parameters
    ----------
    after_task
        See `Main.after_task`.
    running
        Returns a key for the running task; None if there is none.

    Attributes
    ----------
    is_resting
        Whether `tick` has asked for a pause of more than `LONG_S`.
    directory
        Where tasks start. The running one may be elsewhere for a while.
    on_work
        Called when a task cannot wait for its end. It must bring about a `tick`.
    after_sigterm
        Called at the end of a task whose programs may have got SIGTERM from outside.
    """

    def __init__(
        self, after_task: list[Callable[[], object]], running: Callable[[], object]
    ) -> None:
        self._after_task = after_task
        self._running = running
        self.on_work: Callable[[], object] = lambda: None
        self.after_sigterm: Callable[[], object] = lambda: None
        self._has_seen_sigterm = False
        self.is_resting = False
        self._period_s = 0.0  # see `begin`
        self._has_programs = False  # any task so far has had one
        self._lock = threading.RLock()
        self._owner = ""
        self._killed = KilledPrograms()
        self._created_s = self._began_s = clock()
        self._earlier_pid = 0  # decides for a process that started in the same tick as the task
        self.directory = working_directory()
        follower.after_chdir = lambda: setattr(self, "directory", working_directory())
        self._function: object = None  # of the last turn
        self._short_count: float = 0  # of items in a row
        self._peak_bytes = self._file_bytes = 0
        self._measure_s = 0.0
        self._has_old_peak = True  # the system's peak is that of an earlier task
        self._stopped: object = None
        self._ending: list[Process] = []  # they have got SIGTERM
        self._kill_s = math.inf
        self._may_glance = False  # nothing is known to have happened since the last look
        self._probes: list[tuple[Callable[[], bytes], bytes]] = []

    def install(self, owner: str) -> None:
        """Start tracking the subprocesses of tasks, by hooks and an environment variable.

        `owner` is the value of that variable. It identifies this engine even in a daemon that
        has left its parent.
        """
        self._owner = os.environ[descendants.OWNER_VARIABLE] = owner
        self.adopt()
        after_step.append(self.adopt)
        self._killed.install()
        kind: Any = subprocess.Popen
        kill, send_signal = kind.kill, kind.send_signal

        def attend(program: object) -> None:
            self.attend()
            self._has_programs = True
            self._end_rest()
            self._killed.note_start(program)

        @functools.wraps(kill)
        def patient(process: subprocess.Popen[Any]) -> None:
            # `subprocess.run` kills its child a quarter of a second after an interrupt.
            if self._stopped is not None and sys._getframe(1).f_globals is vars(subprocess):
                with contextlib.suppress(subprocess.TimeoutExpired, OSError, ValueError):
                    process.communicate(timeout=self._kill_s - clock())  # a pipe may fill up
            kill(process)

        @functools.wraps(send_signal)
        def noted(process: subprocess.Popen[Any], sig: int) -> None:
            vars(process)["_is_signalled"] = True
            send_signal(process, sig)

        internals.call_before_programs(attend)
        internals.call_after_programs(self._check_status)
        kind.kill, kind.send_signal = patient, noted

    def _check_status(self, program: subprocess.Popen[Any]) -> None:
        is_terminated = program.returncode in (-signal.SIGTERM, 128 + signal.SIGTERM)
        if is_terminated and "_is_signalled" not in vars(program):
            self.note_sigterm()

    def note_sigterm(self) -> None:
        """Record that the engine or a program has got SIGTERM; called from any thread.

        A batch system signals all processes of a job at its end, so the running task may
        mistake the exit of its subprocess for a result. `after_sigterm` is then called when the
        task ends.
        """
        if self._has_programs and self._running() is not None:
            self._has_seen_sigterm = True
            self.attend()

    # -- the main thread -------------------------------------------------------------------

    def begin(self, function: object = None, period_s: float = 0.0) -> None:
        """Prepare to watch a single task, or a sequence of map items that call `function`.

        The engine sends the items' results after `period_s`, so the I/O thread need not check
        them sooner. It does if they may start subprocesses, whose memory only a check can
        measure.
        """
        if function is None or function is not self._function:
            self._function, self._short_count = function, 0
            self.attend()
        self._may_glance = self._may_glance and working_directory() == self.directory
        if self._has_old_peak:
            self._has_old_peak = False
            reset_peak()
        self._began_s = clock()
        self._period_s = 0.0 if self._has_programs else min(period_s, IDLE_PERIOD_S)
        if self._period_s <= LONG_S:
            self._end_rest()

    def _end_rest(self) -> None:
        if self.is_resting:
            self.on_work()

    def attend(self) -> None:
        """Make sure that the running task is fully checked at its end; for any thread.

        The check collects its low-level output, its peak memory and a change of directory. It
        is otherwise skipped for very short items of a map, to save time.
        """
        self._may_glance = False
        if self._end not in self._after_task:
            self._after_task.append(self._end)

    def note_error(self, error: BaseException) -> None:
        """Handle a task's exception: after a subprocess's timeout, end all its subprocesses.

        `subprocess.run` has killed only its own child, which is often just a shell.
        """
        self.attend()
        if isinstance(error, subprocess.TimeoutExpired):
            with self._lock:
                self._stopped, self._kill_s = self._running(), clock() + END_GRACE_S
        elif self._killed.has_any and self._stopped is None:
            with contextlib.suppress(Exception):  # an odd exception class
                error.add_note(self._killed.explanation(self._peak_bytes))

    def end_turn(self) -> None:
        """Check for output that C code or subprocesses wrote during a sequence of short items.

        Nobody knows which item wrote it, so it goes to the log. From then on, each item of this
        function is checked.
        """
        if self._end not in self._after_task and output.read_descriptors(is_last=True):
            self._short_count = -math.inf
            self.attend()

    @property
    def running_s(self) -> float:
        """For how long the running task has been running."""
        return clock() - self._began_s

    def adopt(self) -> None:
        """Treat the existing subprocesses and the current directory as the engine's own.

        They then do not count as the work of the running task or the next one. For example, a
        server that an initializer has started survives when a task is cancelled.
        """
        self._began_s, self._earlier_pid = clock(), descendants.latest_pid()
        self.directory = working_directory()
        self._end_rest()

    @contextlib.contextmanager
    def suspended(self) -> Iterator[None]:
        """Save what is known about a waiting task while the block runs other tasks."""
        state = self._began_s, self._earlier_pid, self._peak_bytes, self._stopped
        self._peak_bytes, self._stopped = 0, None
        kill_s = self._kill_s
        try:
            yield
        finally:
            self._began_s, self._earlier_pid, self._peak_bytes, self._stopped = state
            self._kill_s = kill_s

    def _end(self) -> None:
        # This runs after most items, with cold caches, so it calls no Python.
        now_s = clock()
        is_quiet = bool(self._probes)
        for probe, quiet in self._probes:
            is_quiet = is_quiet and probe() == quiet
        if is_quiet and self._may_glance and SHORT_S <= now_s - self._began_s < BRIEF_S:
            self._began_s = now_s
        else:
            self._look(is_quiet=is_quiet)

    def _look(self, *, is_quiet: bool) -> None:
        if self._has_seen_sigterm and self._stopped is None:
            self.after_sigterm()
        self._has_seen_sigterm = False
        with self._lock:
            self._may_glance = True
            if self._killed.has_any and self._stopped is None:
                output.add_facts(killed_bytes=self._killed.size(self._peak_bytes))
            self._killed.has_any = False
            if self._stopped is not None:
                self._end_programs()
                is_quiet = False  # they may have written last words
            has_written = not is_quiet and output.read_descriptors(is_last=True)
            if not is_quiet:
                streams = (output.stdout.descriptor, output.stderr.descriptor)
                self._probes = [each.probe() for each in streams if each is not None]
            if (directory := working_directory()) != self.directory:
                self.directory = directory
                output.add_facts(directory=directory)
            now_s = clock()
            ran_s, self._began_s = now_s - self._began_s, now_s
            if ran_s >= SHORT_S:
                self._end_long_task(ran_s)
            if ran_s >= SHORT_S or has_written:
                self._short_count = min(self._short_count, 0)
                return
            self._short_count += 1
            # Not before others, because the caller's loop would then skip one of them.
            if self._short_count >= SHORT_COUNT_MAX and self._after_task[-1:] == [self._end]:
                self._after_task.pop()

    def _end_long_task(self, ran_s: float) -> None:
        self._earlier_pid = descendants.latest_pid()
        if ran_s >= MEASURED_S:
            self._measure([])
            # The system's peak has what happened between measurements, or with the GIL held.
            own_bytes = own_pages().peak - self._file_bytes
            output.add_facts(peak_memory=max(self._peak_bytes, own_bytes))
        self._peak_bytes = self._file_bytes = 0
        self._has_old_peak = ran_s >= PERIOD_S / 10

    def _end_programs(self) -> None:
        if self._stopped == self._running():
            known = {process.pid for process in self._ending}
            new = [each for each in self._programs() if each.pid not in known]
            self._ending += descendants.send(new, signal.SIGTERM)
            descendants.wait_or_kill(self._ending, self._kill_s - clock())
        self._stopped, self._ending, self._kill_s = None, [], math.inf

    # -- any thread ------------------------------------------------------------------------

    @contextlib.contextmanager
    def stopping(self, graces_s: Mapping[Any, float]) -> Iterator[None]:
        """End the running task's subprocesses, while the block interrupts the task itself.

        `graces_s` has the grace period of each task that must stop. Nothing is ended if the
        running task is not in it.

        The subprocesses are found before the block, because `subprocess.run` kills only its own
        child. They get SIGTERM after the block, so that the task cannot take their exit for a
        result.
        """
        with self._lock:
            self.attend()
            running = self._running()
            programs = []
            if (grace_s := graces_s.get(running)) is not None and running != self._stopped:
                programs = self._programs()
                # The rest is for the task to end, so that its engine survives.
                grace_s = max(grace_s - END_GRACE_S, END_GRACE_S)
                self._stopped, self._kill_s = running, clock() + grace_s
            yield
            self._ending += descendants.send(programs, signal.SIGTERM)

    def tick(self) -> float:
        """Read a long task's output and measure its memory; return seconds to the next call."""
        if not self._lock.acquire(blocking=False):  # the main thread may wait for programs
            return PERIOD_S
        try:
            now_s = clock()
            self.is_resting = True  # first, so that no `begin` goes unnoticed
            is_idle, ran_s = self._running() is None, now_s - self._began_s
            if is_idle:
                self.is_resting = ran_s >= IDLE_PERIOD_S
                output.read_descriptors(is_last=True)
                return IDLE_PERIOD_S if self.is_resting else LONG_S
            has_child = may_have_child()
            self._has_programs |= has_child
            if not (self._has_programs or self._ending or ran_s >= LONG_S - EARLY_S):
                self.is_resting = self._period_s > LONG_S
                return self._period_s if self.is_resting else LONG_S - ran_s
            self.is_resting = False
            if ran_s >= PERIOD_S / 2:
                self.attend()
                output.read_descriptors()
                if now_s >= self._measure_s:
                    cpu_s = time.thread_time()  # waiting for a core must not multiply the pause
                    self._measure(self._programs(finds_daemons=False) if has_child else [])
                    self._measure_s = now_s + PAUSE_FACTOR * (time.thread_time() - cpu_s)
            if now_s >= self._kill_s and self._ending:
                below = ProcessTree().below(self._ending)
                self._ending = descendants.send(below, SIGKILL)
            return PERIOD_S
        finally:
            self._lock.release()

    def abandon(self) -> list[Process]:
        """Send SIGTERM to the programs of the running task, and return them.

        If there are any, the task never ends, because it could take their exit for a result.
        The calling thread must end the engine.
        """
        with self._lock:
            if programs := self._programs():
                self._lock.acquire()
                self.attend()
            return descendants.send(programs, signal.SIGTERM)

    def kill_programs(self) -> None:
        """Kill the running task's subprocesses, because the engine exits during that task."""
        descendants.wait_or_kill(descendants.send(self._programs(), signal.SIGTERM), PERIOD_S)

    def _measure(self, programs: list[Process]) -> None:
        pid = os.getpid()
        self._peak_bytes = max(self._peak_bytes, descendants.memory_of(pid, programs))
        self._file_bytes = max(self._file_bytes, own_pages().of_files)

    def _programs(self, *, finds_daemons: bool = True) -> list[Process]:
        """Return the processes that the running task has started, and their descendants.

        A server that an earlier task has started is not among them, and neither are its
        children.
        """
        # A search reads every process of the host. If hundreds of cancelled engines do that at
        # once, they overrun their grace and are killed.
        if not (self._has_programs or may_have_child() or descendants.may_have_had_child()):
            return []
        tree, pid, since_s = ProcessTree(), os.getpid(), self._created_s - descendants.tick_s()
        family = tree.family(pid, self._owner if finds_daemons else "", since_s)
        members = {each.pid for each in family if each.parent != pid or not _is_helper(each)}
        roots = (each for each in family if each.pid in members and each.parent not in members)
        return tree.below(filter(self._is_new, roots))

    def _is_new(self, process: Process) -> bool:
        early_s = self._began_s - process.started_s
        return early_s <= 0 or (
            early_s < descendants.tick_s() and process.pid > self._earlier_pid
        )


def _is_helper(process: Process) -> bool:
    """Return whether `multiprocessing` has started this process for its own needs.

    These are its fork server and its resource tracker. Later tasks need them, too, so they are
    spared when the subprocesses of a stopped task are ended.
    """
    command = " ".join(descendants.command_of(process.pid))
    return any(f"{name} import main" in command for name in _HELPERS)
