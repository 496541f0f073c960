"""Runs the commands of a batch system sparingly, because its daemons serve all users.

All launchers in this process share one queue per system. One query at a time asks about all
their jobs, and the queries become rarer while nothing changes. There is a pause between
submissions. If several queries in a row fail, nothing is submitted until one succeeds, and jobs
keep their last known state. A refused submission does not count as a failure of the system,
because the cause is usually the request itself.
"""

from __future__ import annotations

import contextlib
import logging
import os
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import IO, Protocol

from parallelz.errors import ClusterError
from parallelz.launch.batch.environment import (
    inherited_variables,
    public_variables,
    without_variables,
)
from parallelz.launch.batch.system import BatchSystem, Job, JobSystem
from parallelz.system.processes.own_process import user_name
from parallelz.system.processes.process_groups import signal_group
from parallelz.system.processes.process_signals import SIGKILL

logger = logging.getLogger(__name__)


COMMAND_TIMEOUT_S = 30.0
NOTICE_PERIOD_S = 3.0  # a command that takes longer may be asking for something
SUBMIT_PERIOD_S = 0.1
PERIOD_FIRST_S, PERIOD_MAX_S, PERIOD_GROWTH = 0.25, 60.0, 2.0  # between queries
FAILURES_MAX = 3  # in a row; beyond this, nothing is submitted
UNSEEN_GRACE_S = 30.0  # a job that is missing from the list for longer has ended

UNSEEN = "no longer knows it"

# Errors of submissions that the system may have received, but has not answered.
_UNANSWERED = re.compile(r"timed out|timeout|did not end within|zero bytes", re.IGNORECASE)
# Errors of a dry run: those that no waiting cures, and other refusals of the job itself.
_PERMANENT = re.compile(r"invalid (partition|account|qos|feature|generic)", re.IGNORECASE)
_REFUSED = "allocation failure"


class QueueError(ClusterError):
    """A command of a batch system failed. The message has the command and its output."""


class JobHolder(Protocol):
    """The interface of a launcher to which `BatchQueue` reports the states of its jobs."""

    is_stopping: bool  # the jobs were cancelled

    @property
    def open_jobs(self) -> Sequence[str]:
        """The ids of this launcher's jobs that are not yet known to have ended."""

    def take(self, job_id: str, job: Job) -> None:
        """Store `job`, the state that a poll has just found for the job `job_id`.

        This runs in the polling thread, even if the state has not changed.
        """


class BatchQueue:
    """Submits, polls and cancels this process's jobs in one batch system, such as Slurm."""

    def __init__(self, system: JobSystem) -> None:
        self.system = system
        self._holders: list[JobHolder] = []
        self._missed_s: dict[str, float] = {}  # since when a job has not been listed
        self._failure_count = 0  # failed queries since the last answer
        self.last_error = ""  # why the last query failed, if it did
        self._period_s = PERIOD_FIRST_S
        self._submitted_s = 0.0
        self._changed = threading.Condition()  # guards the attributes above
        self._thread: threading.Thread | None = None

    @property
    def is_open(self) -> bool:
        """Whether so many queries have failed that no job is submitted until one succeeds.

        The name comes from a circuit breaker, which lets nothing through while it is open.
        """
        return self._failure_count >= FAILURES_MAX

    def run(
        self,
        command: Sequence[str],
        *,
        script: str | None = None,
        environment: Mapping[str, str] | None = None,
        is_harmless: Callable[[str], bool] = lambda errors: False,
    ) -> str:
        """Run a command and return its output.

        By default, it gets all variables except those that would make it miss our jobs.

        Raises
        ------
        QueueError
            If the command does not exist, takes too long, or fails and its errors are not
            harmless.
        """
        done = self._done(command, script, environment)
        if done.returncode and not is_harmless(done.stderr):
            said = (done.stderr or done.stdout).strip() or "it printed nothing"
            raise QueueError(f"{command[0]} failed with exit code {done.returncode}: {said}")
        return done.stdout

    def query[T](self, command: Sequence[str], read: Callable[[str], T]) -> T:
        """Run a command, and return its output as parsed by `read`.

        Raises
        ------
        QueueError
            As `run` does, or if the output has an unexpected format.
        """
        return _read(command, self.run(command), read)

    def cancel(self, job_ids: Sequence[str]) -> None:
        """Cancel jobs without waiting; raise QueueError if that is refused for some."""
        refusals = []
        for group in self.system.by_server(job_ids):
            try:
                self.run(self.system.cancel_command(group))
            except QueueError as refusal:  # another server may answer
                refusals.append(refusal)
        if refusals:
            raise refusals[0]

    def signal(self, job_ids: Sequence[str], signame: str) -> None:
        """Send a signal to those of the jobs that run now; raise QueueError if that fails."""
        # For a job that has not started, the command would hang, or end the job.
        jobs = self.ask(job_ids)
        running = [job_id for job_id, job in jobs.items() if job and job.state == "running"]
        for group in self.system.by_server(running):
            self.run(self.system.signal_command(group, signame))

    def _done(
        self,
        command: Sequence[str],
        script: str | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> subprocess.CompletedProcess[str]:
        if environment is None:
            environment = without_variables(os.environ, self.system.ignored_variables)
        try:
            process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
                errors="replace",
                env=environment,
                start_new_session=True,  # a Ctrl-C must not reach it
            )
        except FileNotFoundError:
            raise self._missing(command[0]) from None
        except OSError as error:
            raise QueueError(f"cannot run {command[0]}: {error}") from error
        with process:
            try:
                output, errors = _communicate(process, command[0], script or "")
            except BaseException:
                signal_group(process.pid, SIGKILL)  # with its credential plugins
                raise
        return subprocess.CompletedProcess(command, process.returncode, output, errors)

    def check_program(self) -> None:
        """Raise QueueError if this host lacks the program that submits jobs, such as sbatch."""
        if shutil.which(self.system.submit[0]) is None:
            raise self._missing(self.system.submit[0])

    def check_job(self, script: str) -> None:
        """Raise QueueError if a dry run shows that the system will never accept a job.

        Other refusals cause a warning, because a dry run also fails while nodes are down.
        """
        if not (command := self.system.dry_run_command(script)):
            return
        # A site's wrapper may ignore options, so it must find no script that it could submit.
        without_input = ["/bin/sh", "-c", 'exec "$@" 0>/dev/null', "sh", *command]
        try:
            done = self._done(without_input, environment=self._job_environment(script))
        except QueueError:  # the system may answer later
            return
        said = done.stderr.strip() if done.returncode else ""
        text = f"the jobs of this cluster: {said}\n{self.system.advice(said)}".rstrip()
        if _PERMANENT.search(said):
            raise QueueError(f"{command[0]} refuses {text}")
        if _REFUSED in said:
            logger.warning("! %s may refuse %s", command[0], text)

    def _job_environment(self, script: str) -> dict[str, str] | None:
        """Return the environment variables for the command that submits the job `script`.

        None means the usual environment, for a system whose jobs inherit nothing.
        """
        if not self.system.copies_environment:
            return None
        choose = inherited_variables if self.system.hides_environment else public_variables
        environment = choose(os.environ)
        for name in self.system.overriding_variables(script):
            environment.pop(name, None)
        return environment

    def _missing(self, program: str) -> QueueError:
        return QueueError(
            f"there is no program {program!r} on this host: start the cluster on one"
            f" that can submit jobs to {self.system.name}, such as a login node. If a"
            " module provides it, load that first; with host=, do so in setup="
        )

    def _note_answer(self, error: str) -> None:
        """Record the outcome of a query: its `error`, or "" for a success."""
        with self._changed:
            name, was_open = self.system.name, self.is_open
            self._failure_count = self._failure_count + 1 if error else 0
            self.last_error = error
            if self.is_open and not was_open:
                logger.warning(
                    "! %s does not answer, so no jobs are submitted: %s", name, error
                )
            elif was_open and not self.is_open:
                logger.warning("= %s answers again", name)

    def submit(self, script: str, path: str) -> str:
        """Submit a job; return its id. `path` is a file with the same script.

        Raises
        ------
        QueueError
            If the system refuses the job, or recent queries have failed.
        """
        if self.is_open:
            raise QueueError(f"{self.system.name} does not answer: {self.last_error}")
        with self._changed:  # also prevents submissions by other threads
            time.sleep(max(self._submitted_s + SUBMIT_PERIOD_S - time.monotonic(), 0.0))
            self._submitted_s = time.monotonic()
        command, environment = self.system.submit, self._job_environment(script)
        try:
            if self.system.reads_stdin:
                output = self.run(command, script=script, environment=environment)
            else:
                output = self.run([*command, path], environment=environment)
        except QueueError as error:
            if isinstance(self.system, BatchSystem) and _UNANSWERED.search(str(error)):
                return self._find_submitted(self.system, path, error)
            if advice := self.system.advice(str(error)):
                raise QueueError(f"{error}\n{advice}") from error
            raise
        job_id = self.system.job_id(output)
        if job_id is None:
            raise QueueError(f"{command[0]} printed no job id: {output.strip()[:500]!r}")
        return job_id

    def _find_submitted(self, system: BatchSystem, path: str, error: QueueError) -> str:
        """Find a job whose submission has timed out, but may have been accepted; return its id.

        The job is recognized by `path`, its script. `error` is that of the submission.
        """
        if command := system.find_command(user_name()):
            with contextlib.suppress(QueueError):  # the first error says more
                if job_id := self.query(command, lambda output: system.found(output, path)):
                    logger.warning("! %s. It has accepted job %s all the same", error, job_id)
                    return job_id
        lister = system.status_command(["0"], user_name())[0]
        raise QueueError(
            f"{error}\nThe job may have been queued all the same: look for it with {lister},"
            f" and cancel it with {system.cancel[0]}"
        ) from error

    # -- asking ----------------------------------------------------------------------------

    def watch(self, holder: JobHolder) -> None:
        """Start polling the jobs of the launcher `holder`, until all of them have ended.

        This returns at once. A background thread passes each state to ``holder.take``.
        """
        with self._changed:
            if holder not in self._holders:
                self._holders.append(holder)
            if self._thread is None:
                name = f"asks {self.system.name}"
                self._thread = threading.Thread(
                    target=self._poll_until_done, name=name, daemon=True
                )
                self._thread.start()
        self.hurry()

    def hurry(self) -> None:
        """Poll the states of the jobs soon, for example because one was submitted or cancelled.

        The pauses between polls otherwise grow to a minute.
        """
        with self._changed:
            self._period_s = PERIOD_FIRST_S
            self._changed.notify_all()

    def _poll_until_done(self) -> None:
        """Poll all watched jobs and report their states to their launchers, until all end."""
        while True:
            with self._changed:
                self._holders = [each for each in self._holders if each.open_jobs]
                if not self._holders:
                    self._thread = None
                    return
                self._changed.wait(self._period_s)
                holders = list(self._holders)
                self._period_s = min(self._period_s * PERIOD_GROWTH, PERIOD_MAX_S)
            job_ids = [job_id for each in holders for job_id in each.open_jobs]
            try:
                states = self._states(job_ids)
            except QueueError as error:  # reported on request
                self._note_answer(str(error))
                continue
            self._note_answer("")
            for holder in holders:
                self._report_states(holder, states)

    def _report_states(self, holder: JobHolder, states: Mapping[str, Job]) -> None:
        for job_id in holder.open_jobs:
            now_s = time.monotonic()
            job = states.get(job_id)
            if job is None:
                unseen_s = now_s - self._missed_s.setdefault(job_id, now_s)
                is_over = holder.is_stopping or unseen_s >= UNSEEN_GRACE_S
                job = self._unlisted_job(job_id, is_over=is_over)
                if job is None and not unseen_s:  # it has probably just ended
                    self.hurry()
            elif job.state == "ended" and job.exit_code is None:
                # Otherwise the exit code stays unknown.
                with contextlib.suppress(QueueError):
                    job = self._details(job_id) or job
            if job is not None:
                self._missed_s.pop(job_id, None)
                holder.take(job_id, job)

    def ask(self, job_ids: Sequence[str]) -> dict[str, Job | None]:
        """Query the batch system now, and return each job's state by id; None if unknown.

        Raises
        ------
        QueueError
            If the system does not answer.
        """
        states = self._states(job_ids)
        return {
            job_id: states.get(job_id) or self._unlisted_job(job_id, is_over=False)
            for job_id in job_ids
        }

    def uses_directory(self, job_id: str, directory: Path) -> bool | None:
        """Return whether a job has files in a directory; None if there is no such job.

        This distinguishes our job from another with the same number, as on a site's second
        cluster.

        Raises
        ------
        QueueError
            If the command does not exist, or takes too long.
        """
        if not (command := self.system.describe_command(job_id)):
            return True
        done = self._done(command)
        told = "".join(done.stdout.split())  # PBS and LSF wrap long lines
        if done.returncode or not told:
            return None
        return "".join(f"{directory}/".split()) in told

    def _states(self, job_ids: Sequence[str]) -> dict[str, Job]:
        found: dict[str, Job] = {}
        for group in self.system.by_server(job_ids):
            command = self.system.status_command(group, user_name())
            output = self.run(command, is_harmless=self.system.knows_none)
            listed = _read(command, output, self.system.states)
            keys = {job_id: self.system.listed_id(job_id) for job_id in group}
            found |= {job_id: listed[key] for job_id, key in keys.items() if key in listed}
        return found

    def _unlisted_job(self, job_id: str, *, is_over: bool) -> Job | None:
        """Return the state of a job that the batch system's queue no longer lists.

        Ask the system's records how it has ended. If they do not say, the job counts as ended
        if `is_over`, and otherwise the result is None.
        """
        why = f"{self.system.name} {UNSEEN}"
        try:
            job = self._details(job_id)
        except QueueError as error:  # for example, the site has no accounting
            job, why = None, f"{why}, and {error}"
        return job or (Job("ended", why) if is_over else None)

    def _details(self, job_id: str) -> Job | None:
        refusal: QueueError | None = None
        for command in self.system.end_commands(job_id):
            try:
                done = self._done(command)
                job = None if done.returncode else _read(command, done.stdout, self.system.end)
            except QueueError as error:  # another command may know
                refusal = error
                continue
            if job is not None:
                return job
        if refusal is not None:
            raise refusal
        return None

    def why_waiting(self, job_id: str, job: Job) -> str:
        """Return why a job has not started, according to the system."""
        more = ""
        for command in self.system.why_commands(job_id):
            try:
                more = self.query(command, self.system.why)
            except QueueError as error:
                more = str(error)
            if more:
                break
        return "; ".join(filter(None, (job.why, more))) or f"{self.system.name} gives no reason"


def _communicate(process: subprocess.Popen[str], name: str, script: str) -> tuple[str, str]:
    """Send `script` to a running command's stdin, and return its stdout and stderr.

    While the command keeps running, its stderr is logged every few seconds under its `name`,
    because it may be asking the user to log in. Raise QueueError if it exceeds
    `COMMAND_TIMEOUT_S`.
    """
    until_s = time.monotonic() + COMMAND_TIMEOUT_S
    # After a timeout, `communicate` does not send the rest of its input.
    stdin, process.stdin = process.stdin, None
    threading.Thread(target=_write, args=(stdin, script), daemon=True).start()
    said = ""
    while (left_s := until_s - time.monotonic()) > 0:
        try:
            return process.communicate(timeout=min(left_s, NOTICE_PERIOD_S))
        except subprocess.TimeoutExpired as waiting:
            shown, said = said, (waiting.stderr or b"").decode(errors="replace").strip()
            if news := said.removeprefix(shown).strip():
                logger.warning("! %s has not finished, and says: %s", name, news)
    more = (
        f", and said: {said}\nIf it needs a login, run it in a terminal first" if said else ""
    )
    raise QueueError(f"{name} did not end within {COMMAND_TIMEOUT_S:g} s{more}")


def _write(stdin: IO[str], script: str) -> None:
    with contextlib.suppress(BrokenPipeError), stdin:
        stdin.write(script)


def _read[T](command: Sequence[str], output: str, read: Callable[[str], T]) -> T:
    """Return the `output` of a batch system's `command`, as parsed by the function `read`."""
    try:
        return read(output)
    except (ValueError, KeyError, IndexError) as error:
        shown = repr(output[:500])
        text = f"{command[0]} printed something unexpected ({error!r}): {shown}"
        raise QueueError(text) from error
