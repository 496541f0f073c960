"""The next controller finds what the history lacks of tasks whose clients have left."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from parallelz.controller.history.spill import SpilledArguments
from parallelz.controller.links.sessions import Definition
from parallelz.controller.work import KeptResult, Work
from parallelz.ids import Digest, SessionId, TaskId, task_id_of
from parallelz.protocol.messages import TaskOptions
from parallelz.settings import PAYLOAD_BYTES_MAX
from parallelz.store.argument_files import ArgumentFiles
from parallelz.store.restored import RestoredTask

ME = SessionId("c")
SMALL = Definition("f", b"code", [], {})
PART = Definition("", bytes(100), [], {})
WITH_PART = Definition("g", b"code", [], {Digest(b"part"): PART})
INPUT = TaskId("c-1")


class Controllers:
    """One after another, with the same files."""

    def __init__(self, directory: Path, bytes_max: int = 10**9) -> None:
        self._directory = directory
        self._bytes_max = bytes_max
        self._now_s = 0.0
        self.spilled = self._new()

    def _new(self) -> SpilledArguments:
        return SpilledArguments(
            ArgumentFiles(self._directory), self._bytes_max, lambda act: act()
        )

    def leave(self, results: dict[TaskId, KeptResult] | None = None) -> str:
        """Have the client leave; return what it is told."""
        told: list[str] = []
        self.spilled.keep(ME, results or {})
        self.spilled.when_stored(ME, told.append)
        while not told:
            self.look()
        return told[0]

    def look(self) -> None:
        """Let some time pass."""
        self._now_s += 1.0
        self.spilled.check_timers(self._now_s)

    def restart(self) -> None:
        self.spilled.close()
        self.spilled = self._new()
        self.spilled.load()

    def names(self) -> list[str]:
        """Return the files that are there when all are removed that are not needed."""
        self.look()
        self.spilled.close()
        return sorted(path.name for path in self._directory.iterdir())


@pytest.fixture
def controllers(tmp_path: Path) -> Iterator[Controllers]:
    controllers = Controllers(tmp_path / "arguments")
    yield controllers
    controllers.spilled.finish()


def task(number: int, digest: bytes = b"f", *inputs: TaskId) -> RestoredTask:
    """Return a task of which the history lacks the arguments."""
    task_id, options = task_id_of(ME, number), TaskOptions(inputs=list(inputs))
    return RestoredTask(
        task_id, ME, None, Digest(digest), 0.0, options, b"", [], is_whole=False
    )


def test_each_task_of_a_map_has_its_own_arguments(controllers: Controllers) -> None:
    work = Work(Digest(b"f"), SMALL, [b"five", b"", b"seven"], 2)
    controllers.spilled.add(ME, 5, work)
    assert controllers.leave() == ""
    controllers.restart()
    for number, data in {5: b"five", 7: b"seven"}.items():
        found = controllers.spilled.find(task(number), SMALL)
        assert found is not None
        assert found.items == [data]
    assert controllers.spilled.find(task(4), SMALL) is None
    assert controllers.spilled.find(task(8), SMALL) is None


def test_functions_with_large_data_and_large_results_are_kept(controllers: Controllers) -> None:
    result = KeptResult(b"r", [bytes(PAYLOAD_BYTES_MAX)])
    work = Work(Digest(b"g"), WITH_PART, [b"data"], 1, [b"frame"], [INPUT])
    controllers.spilled.add(ME, 2, work)
    assert controllers.leave({INPUT: result}) == ""
    controllers.restart()
    found = controllers.spilled.find(task(2, b"g", INPUT), None)
    assert found is not None
    assert found.definition == WITH_PART
    assert (found.items, found.buffers) == ([b"data"], [b"frame"])
    assert controllers.spilled.result_of(INPUT) == result


def test_a_file_is_removed_with_the_last_task_that_needs_it(controllers: Controllers) -> None:
    works = [Work(Digest(b"f"), SMALL, [b"x"], 1) for _ in range(2)]
    for number, work in enumerate(works):
        controllers.spilled.add(ME, number, work)
    controllers.leave()
    controllers.spilled.ended(ME, 0, works[0])
    controllers.restart()
    found = controllers.spilled.find(task(1), SMALL)
    assert found is not None
    controllers.spilled.loaded()
    assert len(controllers.spilled._files) == 1
    controllers.spilled.ended(ME, 1, found)
    assert controllers.names() == []


def test_a_client_is_told_if_its_arguments_cannot_be_written(
    controllers: Controllers, tmp_path: Path
) -> None:
    (tmp_path / "arguments").touch()  # in the place of the directory
    work = Work(Digest(b"f"), SMALL, [b"x"], 1)
    controllers.spilled.add(ME, 0, work)
    assert "they cannot be written: " in controllers.leave()
    controllers.spilled.ended(ME, 0, work)
    controllers.look()
    assert len(controllers.spilled._files) == 0


def test_what_could_not_be_written_is_written_for_the_next_client(
    controllers: Controllers, tmp_path: Path
) -> None:
    (tmp_path / "arguments").touch()
    controllers.spilled.add(ME, 0, Work(Digest(b"g"), WITH_PART, [b"x"], 1))
    assert "they cannot be written: " in controllers.leave()
    (tmp_path / "arguments").unlink()
    controllers.spilled.add(ME, 1, Work(Digest(b"g"), WITH_PART, [b"y"], 1))
    assert controllers.leave() == ""
    controllers.restart()
    assert controllers.spilled.find(task(1, b"g"), None) is not None


def test_all_clients_are_told_whose_tasks_need_what_cannot_be_written(
    controllers: Controllers, tmp_path: Path
) -> None:
    (tmp_path / "arguments").touch()
    told: dict[str, str] = {}
    for number, client in enumerate([ME, SessionId("d")]):
        controllers.spilled.add(client, number, Work(Digest(b"g"), WITH_PART, [], 1))
        controllers.spilled.keep(client, {})
        controllers.spilled.when_stored(client, partial(told.__setitem__, client))
    while len(told) < 2:
        controllers.look()
    assert all("they cannot be written: " in complaint for complaint in told.values())


def test_arguments_that_tasks_share_are_stored_once(tmp_path: Path) -> None:
    data, frames = b"d" * 10, [b"f" * 90]
    controllers = Controllers(tmp_path / "arguments", bytes_max=100)
    for number in range(5):
        controllers.spilled.add(ME, number, Work(Digest(b"f"), SMALL, [data], 1, frames))
    assert controllers.leave() == ""
    controllers.spilled.add(ME, 5, Work(Digest(b"f"), SMALL, [b"more"], 1))
    assert "no room for those of 1 task, because the limit is 100 B" in controllers.leave()
    controllers.spilled.finish()
    assert not (tmp_path / "arguments").exists()
