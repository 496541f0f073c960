"""Plants one bug at a time and says which kinds of tests notice: ``make bugs``.

A rule that no test of ours would miss is no promise. Each bug is a small change of one line, in
a copy of the source; a line that is no longer there fails the run, so the list keeps up.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[1]
PYTEST = [
    *("-m", "pytest", "-q", "-x", "-p", "no:cacheprovider"),
    "--hypothesis-profile=no-shrinking",
]
KINDS = {
    "example": [
        *PYTEST,
        "tests/scheduler/test_scheduler.py",
        "tests/scheduler/test_fairness.py",
        "tests/scheduler/test_recovery.py",
        "tests/scheduler/test_planner.py",
        "tests/engine/tasks/test_workqueue.py",
        "tests/protocol/test_envelope.py",
        "tests/client/wire/test_inbox.py",
        "tests/controller/test_membership.py",
    ],
    "scenario": [*PYTEST, "tests/scheduler/test_scenarios.py"],
    "property": [*PYTEST, "tests/scheduler/test_scheduler_properties.py"],
    "simulation": ["tests/simulate.py", "--count", "200"],
}


class Bug(NamedTuple):
    """What goes wrong, and the change that makes it so."""

    rule: str
    module: str
    old: str
    new: str


BUGS = [
    Bug(
        "a task waits for all tasks in `after`",
        "scheduler/dependencies",
        "elif not self.left:",
        "else:",
    ),
    Bug(
        "a task ends as impossible if an earlier one in its chain failed",
        "scheduler/board",
        "            if task_id in self.waits.by_task:\n                self._news",
        "            if task_id in self.waits.by_task and status != 'impossible':\n"
        "                self._news",
    ),
    Bug(
        "`follow` chooses among the allowed engines",
        "scheduler/board",
        "task.engine_ids = tuple(e for e in wait.engines if e in allowed)",
        "task.engine_ids = tuple(allowed)",
    ),
    Bug(
        "a reservation ends with its task",
        "scheduler/board",
        "            self.planner.release(batch, engine)\n",
        "            pass\n",
    ),
    Bug(
        "no task takes an engine that another one's cores need",
        "scheduler/planner",
        " and left_count >= 0:",
        ":",
    ),
    Bug(
        "each retry is counted", "scheduler/scheduler", "        batch.retries_left -= 1\n", ""
    ),
    Bug(
        "a task never returns to an engine that it has refused",
        "scheduler/scheduler",
        "task.refused = (*task.refused, engine.id)",
        "task.refused = (engine.id,)",
    ),
    Bug(
        "an engine must have all labels that a task needs",
        "scheduler/needs",
        "set(self.labels) <= set(engine.labels)",
        "bool(set(self.labels) & set(engine.labels)) >= bool(engine.labels)",
    ),
    Bug(
        "tasks with a higher priority start first",
        "scheduler/fairness",
        "for priority in reversed(self._priorities):\n            level",
        "for priority in self._priorities:\n            level",
    ),
    Bug(
        "clients take turns",
        "scheduler/fairness",
        "self._used_s[session_id] = used_s + expected_s",
        "",
    ),
    Bug(
        "tasks that an engine gives back keep their order",
        "scheduler/scheduler",
        "for batch in reversed(returned):",
        "for batch in returned:",
    ),
    Bug(
        "a late answer of a lost engine is ignored",
        "scheduler/scheduler",
        "if engine is None or task is None or task.engine_id != engine.id:",
        "if engine is None or task is None:",
    ),
    Bug(
        "an engine gets no task before it has answered all recalls",
        "scheduler/scheduler",
        "engine.recall_count = max(engine.recall_count - 1, 0)",
        "engine.recall_count = 0",
    ),
    Bug(
        "a task that had not started on a lost engine keeps its retries",
        "scheduler/scheduler",
        "        left = max(started_count - engine.ended_count, 0)",
        "        left = len(engine.placed)",
    ),
    Bug(
        "only those tasks of a batch fail that had started on a lost engine",
        "scheduler/scheduler",
        "if 0 < left < batch.count:",
        "if left < 0:",
    ),
    Bug(
        "aborting some tasks of a batch leaves the others alone",
        "scheduler/live_tasks",
        "        if end < batch.end:",
        "        if end < batch.number:",
    ),
    Bug(
        "the rest of a batch keeps its place",
        "scheduler/batch",
        "self.chain.insert(rest, self)",
        "self.chain.insert(rest, self.chain.last)",
    ),
    Bug(
        "cancelling a task kills its engine only if the task is running there",
        "scheduler/stopping",
        "if engine.current is task or engine.kept_id == task.id:",
        "if engine.current is not None:",
    ),
    Bug(
        "a cancelled task does not run again",
        "scheduler/scheduler",
        "if batch.stop in (Stop.ABORT, Stop.CANCEL):\n                self.board.end",
        "if batch.stop is Stop.CANCEL:\n                self.board.end",
    ),
    Bug(
        "a drained engine gets no new tasks",
        "scheduler/roster",
        "if engine.recall_count or engine.is_draining or engine.is_dismissed:",
        "if engine.recall_count or engine.is_dismissed:",
    ),
    # What protects tasks when a controller takes the place of another.
    Bug(
        "an engine empties its queue when it meets a new controller",
        "engine/tasks/workqueue",
        "                self._waiting.clear()\n",
        "                pass\n",
    ),
    Bug(
        "an engine accepts no tasks from an old controller",
        "engine/tasks/workqueue",
        'if self._controller_id in ("", controller_id):',
        "if controller_id is not None:",
    ),
    Bug(
        "a task that a client sends again stays on the engine that started it",
        "scheduler/recovery",
        "None if claims is None else claims.pop(task.id, None)",
        "None",
    ),
    Bug(
        "a task whose answer the client has does not run again",
        "scheduler/recovery",
        "if awaited is None or task.number in awaited:",
        "if awaited is None or task.number >= 0:",
    ),
    Bug(
        "a slice whose client has some of its answers is split",
        "scheduler/recovery",
        "awaited.covers(batch.number, batch.end)",
        "awaited.covers(batch.number, batch.number + 1)",
    ),
    Bug(
        "both parts of a held slice stay held",
        "scheduler/batch",
        "number=self.number + count)",
        "number=self.number + count, hold=None)",
    ),
    Bug(
        "a result that leaves its slice keeps the head",
        "protocol/messages",
        "frames)[place], self.head)",
        "frames)[place])",
    ),
    Bug(
        "large arguments outlive their client and the controller",
        "controller/tasks",
        "self._recording.spilled.keep(client, self._inputs.values)",
        "self._recording.spilled.keep(SessionId(''), self._inputs.values)",
    ),
    Bug(
        "a result that arrives before its task is kept",
        "controller/restart/rejoining",
        "for stray in self._strays.get(client, {}).pop(task_id, ()):",
        "for stray in [*self._strays.get(client, {}).pop(task_id, ())][:0]:",
    ),
    Bug(
        "a new controller numbers the runs of tasks differently",
        "scheduler/board",
        "self.first_run = first_run",
        "self.first_run = 0",
    ),
    Bug(
        "a result of an earlier run is ignored",
        "scheduler/scheduler",
        "if event.run and event.run != task.placed_count:",
        "if event.run < 0:",
    ),
    Bug(
        "everything that is acknowledged has been recorded",
        "controller/history/recording",
        "        if not self._is_holding_back:\n            self.pending_acks.release_all()",
        "        if link is not None:\n            self.pending_acks.release_all()",
    ),
    Bug(
        "no task starts before all known engines have reported",
        "scheduler/recovery",
        "self._absent = {engine.session_id: engine for engine in event.engines}",
        "self._absent = {}",
    ),
    Bug(
        "a task that a dead engine had started does not run again",
        "scheduler/recovery",
        "for task_id in event.started:",
        "for task_id in event.started[:0]:",
    ),
    Bug(
        "a new controller gets functions before the tasks that need them",
        "client/wire/inbox",
        "return [*definitions, resume]",
        "return [resume]",
    ),
    Bug(
        "a controller ignores envelopes for an earlier one",
        "controller/membership",
        "return zlib.crc32(controller_id.encode())",
        "return 0",
    ),
    Bug(
        "if two engines have run a task, the later run counts",
        "scheduler/recovery",
        "known.run > claim.run:",
        "known.run < 0:",
    ),
]


def main() -> int:
    """Run every bug against every kind of test; return 1 if any goes unnoticed."""
    unnoticed = 0
    for bug in BUGS:
        module = ROOT / "src" / "parallelz" / f"{bug.module}.py"
        if bug.old not in module.read_text():
            sys.exit(f"{bug.rule!r}: {bug.module}.py has no {bug.old!r}")
    width = max(len(bug.rule) for bug in BUGS)
    print(f"{'rule':<{width}}" + "".join(f"{kind:>12}" for kind in KINDS))
    with tempfile.TemporaryDirectory() as directory:
        source = Path(directory) / "src"
        for bug in BUGS:
            shutil.copytree(ROOT / "src", source)
            path = source / "parallelz" / f"{bug.module}.py"
            text = path.read_text()
            path.write_text(text.replace(bug.old, bug.new))
            caught = [_fails(command, source) for command in KINDS.values()]
            unnoticed += not any(caught)
            versions = "".join(f"{'caught' if each else '-':>12}" for each in caught)
            print(f"{bug.rule:<{width}}{versions}", flush=True)
            shutil.rmtree(source)
    return min(unnoticed, 1)


def _fails(arguments: list[str], source: Path) -> bool:
    command = [sys.executable, *arguments]
    environment = {**os.environ, "PYTHONPATH": str(source)}
    done = subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, check=False, timeout=600
    )
    return done.returncode != 0


if __name__ == "__main__":
    sys.exit(main())
