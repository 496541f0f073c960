"""Is anything lost? ``python -m benchmarks.kills``: any process is killed, again and again.

Every second one process of the cluster gets SIGKILL: an engine, the recorder, the controller
or, less often, the supervisor. Meanwhile tasks are submitted whose results are known, and
programs that submit, wait until that has arrived, and are killed as well. In the end every
task must have its right result, and the history must know all of them.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import numpy as np
import psutil

from parallelz import AsyncResult, Client, Cluster
from parallelz.scheduler.recovery import LOST
from parallelz.system.backoff import PAUSE_MAX_S

MINUTES = 10.0
PERIOD_S = 1.0
ODDS = {"engine": 6, "recorder": 2, "controller": 2, "supervisor": 1}
# A supervisor that dies sooner is replaced later and later, and then no task runs at all.
SUPERVISOR_AGE_MIN_S = PAUSE_MAX_S + 1.0
ENGINE_COUNT = 3
WINDOW_COUNT = 500
RETRIES = 100_000  # who is killed so often needs them
LEAVER_TASKS_COUNT = 200
LARGE_COUNT = 200_000  # numbers in an array that is too large for the database
TIMEOUT_S = 300.0

LEAVER = f"""
import os, signal, sys
from parallelz import Client
rc = Client(profile_dir=sys.argv[1], timeout=120)
lv = rc.load_balanced_view(retries={RETRIES})
ar = lv.map_async(lambda x: 3 * x, range({LEAVER_TASKS_COUNT}), chunksize=1)
assert ar.wait_for_send(120), "not sent"
print(*ar.msg_ids, flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


@dataclass
class Report:
    """What happened."""

    kills: Counter[str] = field(default_factory=Counter)
    tasks_count: int = 0
    left_count: int = 0  # tasks of clients that were killed
    faults: list[str] = field(default_factory=list)
    longest_s: float = 0.0  # that one result was waited for
    supervisors_s: list[float] = field(default_factory=list)  # when one was killed (Unix time)
    unrecorded_count: int = 0  # results that only their client has got


class Killer(threading.Thread):
    """Kills one process of the cluster every `period_s` until it is told to stop."""

    def __init__(self, report: Report, seed: int, period_s: float) -> None:
        super().__init__(name="killer")
        self._report = report
        self._chance = random.Random(seed)
        self._period_s = period_s
        self._is_over = threading.Event()

    def run(self) -> None:
        while not self._is_over.wait(self._period_s):
            (kind,) = self._chance.choices([*ODDS], [*ODDS.values()])
            pids = sorted(pid for pid, found in processes().items() if found == kind)
            if not pids:
                continue
            with contextlib.suppress(psutil.NoSuchProcess):
                process = psutil.Process(self._chance.choice(pids))
                age_s = time.time() - process.create_time()
                if kind != "supervisor" or age_s > SUPERVISOR_AGE_MIN_S:
                    process.kill()
                    self._report.kills[kind] += 1
                    if kind == "supervisor":
                        self._report.supervisors_s.append(time.time())

    def stop(self) -> None:
        self._is_over.set()
        self.join()


def processes() -> dict[int, str]:
    """Return what each process of the cluster is that this process has started."""
    found: dict[int, str] = {}
    for process in psutil.Process().children(recursive=True):
        with contextlib.suppress(psutil.Error):
            words = process.cmdline()
            if "parallelz.cli.ipcontrollerz" in words:
                found[process.pid] = "controller"
            elif "parallelz.controller.recorder_process" in words:
                found[process.pid] = "recorder"
            elif "parallelz.engine.process" in words:
                is_engine = found.get(process.ppid()) in ("supervisor", "engine")
                found[process.pid] = "engine" if is_engine else "supervisor"
    return found


def square(x: int) -> int:
    return x * x


def double(array: np.ndarray) -> np.ndarray:
    return 2 * array


def add(x: int, y: int) -> int:
    return x + y


class Load:
    """Submits tasks of several kinds and checks what they come to."""

    def __init__(self, rc: Client, report: Report, seed: int) -> None:
        self._view = rc.load_balanced_view(retries=RETRIES)
        self._report = report
        self._chance = random.Random(seed)
        self._open: deque[tuple[AsyncResult, Callable[[object], bool]]] = deque()
        self._latest: tuple[int, AsyncResult] | None = None

    def submit(self) -> None:
        number = self._report.tasks_count
        self._report.tasks_count += 1
        kind = self._chance.random()
        if kind < 0.02:
            array = np.full(LARGE_COUNT, float(number))
            result = self._view.apply_async(double, array)
            self._open.append((result, lambda got: bool(np.array_equal(got, 2 * array))))
        elif kind < 0.2 and self._latest is not None:
            value, earlier = self._latest
            self._expect(value + number, self._view.apply_async(add, earlier, number))
        else:
            result = self._view.apply_async(square, number)
            self._latest = number * number, result
            self._expect(number * number, result)

    def _expect(self, value: int, result: AsyncResult) -> None:
        self._open.append((result, lambda got: got == value))

    def check(self, count_max: int) -> None:
        """Look at results, the oldest first, until at most so many are open."""
        while len(self._open) > count_max:
            result, is_right = self._open.popleft()
            begin_s = time.monotonic()
            try:
                fault = "" if is_right(result.get(TIMEOUT_S)) else "wrong result"
            except Exception as error:  # noqa: BLE001 - whatever it is, it is a fault
                fault = f"{type(error).__name__}: {error}"
            self._report.longest_s = max(self._report.longest_s, time.monotonic() - begin_s)
            if fault:
                self._report.faults.append(f"{result.msg_ids[0]}: {fault}")


def submit_and_die(profile_dir: str) -> list[str]:
    """Run a program that submits, waits until that has arrived, and is killed."""
    done = subprocess.run(
        [sys.executable, "-c", LEAVER, profile_dir], capture_output=True, text=True, check=False
    )
    if not done.stdout:
        raise RuntimeError(f"the program could not submit: {done.stderr}")
    return done.stdout.split()


def check_those_left(rc: Client, left: Sequence[list[str]], report: Report) -> None:
    """Take up the results of clients that were killed."""
    expected = [3 * x for x in range(LEAVER_TASKS_COUNT)]
    for task_ids in left:
        report.left_count += len(task_ids)
        try:
            if rc.get_result(task_ids).get(TIMEOUT_S) != expected:
                report.faults.append(f"{task_ids[0]}: wrong results of a client that left")
        except Exception as error:  # noqa: BLE001 - whatever it is, it is a fault
            report.faults.append(f"{task_ids[0]}: {type(error).__name__}: {error}")


def check_history(rc: Client, report: Report) -> None:
    """Look for tasks that the history lacks, or of which it says something else."""
    count = report.tasks_count + report.left_count
    records = rc.db_query({}, keys=["status", "evalue", "submitted", "received"])
    if len(records) != count:
        report.faults.append(f"the history has {len(records)} of {count} tasks")
    wrong = [record for record in records if record["status"] != "ok"]
    # The supervisor had the results that the controller could not record.
    excused = {
        record["msg_id"]
        for record in wrong
        if record["evalue"] == LOST
        and any(
            record["submitted"].timestamp() < killed_s < record["received"].timestamp()
            for killed_s in report.supervisors_s
        )
    }
    report.unrecorded_count = len(excused)
    wrong = [record for record in wrong if record["msg_id"] not in excused]
    for record in wrong[:10]:
        task_id = str(record["msg_id"])
        report.faults.append(
            f"recorded wrongly: {record}\n{rc.why(task_id)}\n{rc.story(task_id)}"
        )
    report.faults += [f"recorded wrongly: {record}" for record in wrong[10:]]


def run(minutes: float, *, seed: int = 1, period_s: float = PERIOD_S) -> Report:
    """Run the load on a cluster of its own while its processes are killed."""
    report = Report()
    with (
        tempfile.TemporaryDirectory(prefix="kills") as directory,
        Cluster(n=ENGINE_COUNT, profile_dir=directory) as rc,
    ):
        load = Load(rc, report, seed)
        killer = Killer(report, seed, period_s)
        killer.start()
        left: list[list[str]] = []
        end_s = time.monotonic() + 60 * minutes
        next_leaver_s = 0.0
        try:
            while time.monotonic() < end_s:
                load.submit()
                load.check(WINDOW_COUNT)
                if time.monotonic() > next_leaver_s:
                    left.append(submit_and_die(directory))
                    next_leaver_s = time.monotonic() + 10 * period_s
        finally:
            killer.stop()
        load.check(0)
        check_those_left(rc, left, report)
        check_history(rc, report)
    return report


def main(argv: Sequence[str] | None = None) -> int:
    """Run it, say what happened; return 1 if anything was lost or wrong."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.kills", description=__doc__)
    parser.add_argument("--minutes", type=float, default=MINUTES)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--period", type=float, default=PERIOD_S, help="s between kills")
    args = parser.parse_args(argv)
    report = run(args.minutes, seed=args.seed, period_s=args.period)
    killed = ", ".join(f"{count} {kind}s" for kind, count in report.kills.most_common())
    print(f"{report.tasks_count:,} tasks, and {report.left_count:,} of killed clients")
    print(f"killed: {killed}; the longest wait for a result: {report.longest_s:.1f} s")
    if report.unrecorded_count:
        print(
            f"{report.unrecorded_count:,} results are not in the history, because a supervisor"
            " was killed while there was no controller"
        )
    for fault in report.faults[:20]:
        print(f"FAULT {fault}")
    print(f"{len(report.faults)} faults" if report.faults else "nothing is missing or wrong")
    return 1 if report.faults else 0


if __name__ == "__main__":
    sys.exit(main())
