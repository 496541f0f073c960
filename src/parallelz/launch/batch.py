"""Engines as jobs of a batch system. Each job runs the engines of one node under a supervisor.

Several small jobs start earlier than one that needs many nodes at once, and no batch system
needs its own way to start programs on further nodes. The engines of a job join when the system
starts it. The script and the output of each job are in the log directory of its set.
"""

from __future__ import annotations

import contextlib
import logging
import os
import shutil
import signal
from collections import Counter
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, ClassVar, Self

from parallelz import settings
from parallelz.cores import thread_variables
from parallelz.engine_options import NO_OPTIONS, EngineOptions
from parallelz.errors import ClusterError
from parallelz.launch.batch_job import BatchOptions, JobNeeds, JobPlan, job_script, spread
from parallelz.launch.batch_queue import UNSEEN, BatchQueue, QueueError
from parallelz.launch.batch_system import BatchSystem, Job, JobSystem
from parallelz.launch.ending import Ending
from parallelz.launch.job_environment import (
    check_variables,
    chosen_variables,
    private_file,
    write_private,
)
from parallelz.launch.launcher import (
    LaunchedFacts,
    LaunchState,
    Place,
    describe_code,
    last_lines,
)
from parallelz.launch.launcher_options import to_options
from parallelz.launch.local import NO_LAUNCHER_OPTIONS
from parallelz.launch.registry import engine_launcher
from parallelz.option import as_variables

logger = logging.getLogger(__name__)

CANCEL_TIMEOUT_S = 120.0  # for a system to end what it was told to
REFUSAL_WAIT_S = 5.0  # to learn that jobs which cannot be cancelled have ended already


class BatchJobs:
    """Jobs that one system runs, as a launcher; a subclass names the system."""

    system: JobSystem
    queue: BatchQueue

    def __init__(self, place: Place, name: str) -> None:
        self._place = place
        self._log = settings.log_file(place.profile_dir, place.cluster_id, name)
        self._log_dir = self._log.with_suffix("")
        self._variables_file = private_file(place.profile_dir, place.cluster_id, name)
        self._jobs: dict[str, Job] = {}
        self._unseen: list[str] = []  # jobs that count as ended only because nothing lists them
        self._terminated = False
        self._ended = Ending()

    @classmethod
    def queue_for(cls, launcher_options: Mapping[str, Any]) -> BatchQueue:
        """Return the queue of jobs that were submitted with these options."""
        return cls.queue

    # -- starting and ending ---------------------------------------------------------------

    def _scripts(self, variables: Path | None = None) -> list[tuple[JobPlan, str]]:
        """Return what is to be submitted; scripts take variables from this file."""
        raise NotImplementedError

    def _private_variables(self) -> dict[str, str]:
        """Return the variables that are for the jobs only."""
        raise NotImplementedError

    def start(self) -> None:
        """Submit the jobs, without waiting until one starts.

        Raises
        ------
        ClusterError
            If one is refused. Those before are cancelled; it names them if they cannot be.
        """
        variables = self._private_variables()
        # Invalid options are refused before anything is changed.
        check_variables(variables)
        scripts = self._scripts(self._variables_file if variables else None)
        shutil.rmtree(self._log_dir, ignore_errors=True)
        self._hand_over(variables)
        job_ids: list[str] = []
        try:
            for plan, script in scripts:
                (self._log_dir / f"job-{plan.number}").mkdir(parents=True)
                path = self._log_dir / f"job-{plan.number}{self.system.suffix}"
                with open(path, "w", opener=settings.open_private) as file:
                    file.write(script)
                job_ids.append(self.queue.submit(script, str(path)))
        except BaseException as error:
            if job_ids:
                self._cancel_after(error, job_ids)
            raise
        self._log.write_text(f"{self.system.name} jobs: {' '.join(job_ids)}\n")
        self._follow(job_ids)

    def _hand_over(self, variables: Mapping[str, str]) -> None:
        """Store the private variables where only the jobs find them."""
        if variables:
            write_private(self._variables_file, variables)

    def _cancel_after(self, error: BaseException, job_ids: list[str]) -> None:
        try:
            self.queue.cancel(job_ids)
        except QueueError as refusal:
            raise ClusterError(
                f"{error}. Cancel the {self.system.name} jobs {' '.join(job_ids)} yourself:"
                f" they had been submitted before, and {refusal}"
            ) from error

    def _follow(self, job_ids: list[str]) -> None:
        self._jobs = {job_id: Job("waiting") for job_id in job_ids}
        self.queue.watch(self)

    @property
    def open_jobs(self) -> list[str]:
        """Those that have not ended, as far as is known."""
        return [job_id for job_id, job in self._jobs.items() if job.state != "ended"]

    def take(self, job_id: str, job: Job) -> None:
        """Take in what is known of a job now."""
        if job.state == "held" and self._jobs[job_id].state != "held":
            logger.warning("! %s", self._why_not_running(job_id, job))
        if UNSEEN in job.why and not self._terminated:
            self._unseen.append(job_id)
        self._jobs[job_id] = job
        if job.state == "ended" and not self.open_jobs:
            self._ended.come()

    @property
    def state(self) -> LaunchState:
        """Whether it was started, runs (or waits to), or has ended."""
        if not self._jobs:
            return "before"
        return "after" if self._ended.is_there else "running"

    @property
    def is_stopping(self) -> bool:
        """Whether it was asked to end."""
        return self._terminated

    @property
    def log(self) -> Path:
        """The file that names the jobs; what they print is in the directory beside it."""
        return self._log

    def poll(self) -> int | None:
        """Return the exit code, the first that is not 0; None while one of the jobs is left."""
        codes = [job.exit_code for job in self._jobs.values() if job.exit_code]
        return next(iter(codes), 0) if self._ended.is_there else None

    def wait(self, timeout_s: float | None = None) -> bool:
        """Wait until all jobs have ended; return whether they have."""
        return self.state == "before" or self._ended.wait(timeout_s)

    def on_stop(self, callback: Callable[[], None]) -> None:
        """Call `callback` once all have ended, from another thread or, if late, at once."""
        self._ended.call(callback)

    def signal(self, signum: int) -> None:
        """Send a signal to each engine; SIGTERM and SIGKILL cancel the jobs.

        Raises
        ------
        ClusterError
            If the system cannot send signals, or does not let us.
        """
        if signum in (signal.SIGTERM, signal.SIGKILL):
            self.terminate()
            return
        if not self.system.passes_signals:
            raise ClusterError(
                f"{self.system.name} cannot send signals to jobs: use interrupt() or shutdown()"
                " of a client instead"
            )
        self.queue.signal(self.open_jobs, signal.Signals(signum).name.removeprefix("SIG"))

    def terminate(self) -> None:
        """Cancel the jobs, without waiting. To ask twice is to ask once.

        Raises
        ------
        ClusterError
            If the system does not let us; then they go on.
        """
        self._cancel_unseen()
        job_ids = self.open_jobs
        if self._terminated or not job_ids:
            return
        self._terminated = True  # from now on jobs that are not listed have ended
        try:
            self.queue.cancel(job_ids)
        except QueueError as refusal:
            # All systems but Slurm also refuse what has ended since we last asked.
            self.queue.hurry()
            if not self._ended.wait(REFUSAL_WAIT_S) and self.open_jobs == job_ids:
                self._terminated = False
                raise ClusterError(
                    f"{self.system.name} has not cancelled the jobs {' '.join(job_ids)}:"
                    f" {refusal}"
                ) from refusal
        self.queue.hurry()

    def _cancel_unseen(self) -> None:
        """Cancel jobs whose end was only inferred, in case they are merely hidden."""
        job_ids, self._unseen = self._unseen, []
        with contextlib.suppress(QueueError):  # usually they are really gone
            self.queue.cancel(job_ids)

    def stop(self, grace_s: float = settings.STOP_GRACE_S) -> None:
        """Cancel the jobs and wait for their end: to use force is up to the system.

        Raises
        ------
        ClusterError
            If it does not end them in the time that such a thing takes.
        """
        self.terminate()
        if not self.wait(max(grace_s, CANCEL_TIMEOUT_S)):
            raise ClusterError(
                f"{self.system.name} has not ended jobs {' '.join(self.open_jobs)} within"
                f" {CANCEL_TIMEOUT_S:g} s: {self.queue.last_error or 'still listed'}"
            )

    # -- what to tell ----------------------------------------------------------------------

    def explain_end(self) -> str:
        """Return how the jobs ended and what they said last, for an error."""
        return "\n".join(self._explained(job_id) for job_id in self._jobs)

    def why_waiting(self) -> str:
        """Return why jobs have not started, as the system tells it; "": none waits."""
        lines = [
            self._why_not_running(job_id, job)
            for job_id, job in self._jobs.items()
            if job.state in ("waiting", "held")
        ]
        if self.queue.last_error:
            lines.append(f"{self.system.name} does not answer: {self.queue.last_error}")
        return "\n".join(lines)

    def _why_not_running(self, job_id: str, job: Job) -> str:
        name = f"{self.system.name} job {job_id}"
        why = self.queue.why_waiting(job_id, job)
        if job.state == "held":
            return f"{name} is held, and starts only if somebody releases it: {why}"
        return f"{name} waits: {why}"

    def _explained(self, job_id: str) -> str:
        how = describe_job_end(self._jobs[job_id])
        return f"{self.system.name} job {job_id} {how}. {self._last_words(job_id)}"

    def _last_words(self, job_id: str) -> str:
        log = self._log_dir / f"job-{list(self._jobs).index(job_id) + 1}.log"
        said = last_lines(log)
        shown = f"Its last words:\n\n{said}\n\n" if said else "It printed nothing. "
        return f"{shown}Its output: {log}"


class JobEngines(BatchJobs):
    """A set of engines in jobs; a subclass says what the jobs look like."""

    Options: ClassVar[type[JobNeeds]]

    def __init__(
        self,
        place: Place,
        n: int,
        *,
        set_id: str = "1",
        options: EngineOptions = NO_OPTIONS,
        launcher_options: Mapping[str, Any] = NO_LAUNCHER_OPTIONS,
    ) -> None:
        super().__init__(place, f"engines-{set_id}")
        self._batch = to_options(self.Options, launcher_options, self.system.name)
        for name in ("nodes", "engines_per_pod", "cores"):
            if getattr(self._batch, name, 1) < 1:
                raise ClusterError(f"the option {name} must be 1 or more")
        self.n = n
        self.options = options
        self.launcher_options = dict(launcher_options)
        self._set_id = set_id

    @staticmethod
    def needs_network(launcher_options: Mapping[str, Any]) -> bool:
        """Whether the controller is to listen for other hosts: jobs run there."""
        return True

    @classmethod
    def from_facts(cls, facts: LaunchedFacts, place: Place, *, set_id: str) -> Self:
        """Take up jobs that were submitted by another process, or see that they ended."""
        engines = cls(
            place,
            facts.n,
            set_id=set_id,
            options=facts.options,
            launcher_options=facts.launcher_options,
        )
        engines._follow(facts.details["jobs"].split())
        return engines

    def _private_variables(self) -> dict[str, str]:
        threads: dict[str, str] = {}
        if self.system.sets_threads:
            threads = thread_variables(self._batch.cores, os.environ)
        exported = chosen_variables(os.environ, self._batch.export)
        return threads | exported | self._batch.environment | as_variables(self.options)

    def shortfall(self) -> str:
        """Return which jobs have ended while others run; "": none."""
        if self._terminated:
            return ""
        over = [job_id for job_id, job in self._jobs.items() if job.state == "ended"]
        return "\n".join(self._explained(job_id) for job_id in over)

    def why_silent(self) -> str:
        """Return why engines that run may not join; "": unknown."""
        return ""

    def to_facts(self) -> LaunchedFacts:
        """Return what another process needs to know of them."""
        return LaunchedFacts(
            self.system.name,
            0,
            "",
            str(self._log),
            self.n,
            self.options,
            dict(self.launcher_options),
            {"jobs": " ".join(self._jobs)},
        )


class BatchEngines(JobEngines):
    """A set of engines that one batch system runs; a subclass names the system."""

    system: BatchSystem
    Options: ClassVar[type[BatchOptions]] = BatchOptions
    _batch: BatchOptions

    @classmethod
    def default_count(cls, launcher_options: Mapping[str, Any]) -> int:
        """Return how many engines to start if nobody says: one for each node."""
        return to_options(cls.Options, launcher_options, cls.system.name).nodes

    def _scripts(self, variables: Path | None = None) -> list[tuple[JobPlan, str]]:
        return [
            (
                plan,
                job_script(
                    self.system,
                    self._batch,
                    self.options,
                    plan,
                    place=self._place,
                    set_id=self._set_id,
                    log_dir=self._log_dir,
                    variables=variables,
                ),
            )
            for plan in spread(self.n, self._batch.nodes)
        ]


def describe_job_end(job: Job) -> str:
    """Describe how a job or a pod ended, to follow its name."""
    how = "ended" if job.exit_code is None else describe_code(job.exit_code)
    return f"{how} ({job.why})" if job.why else how


def state_of_jobs(facts: LaunchedFacts) -> str:
    """Return what a system says now of the jobs of a set, for people.

    Returns
    -------
    str
        A state that all of them are in, such as ``waiting`` or, if nobody can tell,
        ``unknown``; else how many are in which, such as ``1 ended, 3 running``.
    """
    launcher = engine_launcher(facts.launcher)
    assert isinstance(launcher, type)
    assert issubclass(launcher, BatchJobs)
    try:
        jobs = launcher.queue_for(facts.launcher_options).ask(facts.details["jobs"].split())
    except QueueError:
        return "unknown"
    counts = Counter(job.state if job else "unknown" for job in jobs.values())
    if len(counts) == 1:
        return next(iter(counts))
    return ", ".join(f"{count} {state}" for state, count in sorted(counts.items()))
