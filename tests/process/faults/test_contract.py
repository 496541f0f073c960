"""Any process may be killed in the middle of 2,000 tasks, and nothing gets lost or runs twice.

Every task notes its start in a file of its engine, before anything else, so that what really
began is known whatever was killed.
"""

from __future__ import annotations

import os
import random
import subprocess
import sys
import textwrap
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest
from helpers_kills import check_recorded_engines
from helpers_processes import children_of
from helpers_variants import extended

from parallelz import AsyncResult, Client, Cluster, EngineError
from parallelz.client.wire.queries import OverviewPoller

pytestmark = [pytest.mark.process, pytest.mark.slow]

SEEDS = [int(seed) for seed in os.environ.get("PARALLELZ_SEEDS", "1").split(",")]
TASKS = 2000
ENGINES = 4
SECONDS_MAX = 0.005
TIMEOUT_S = 90


def make_work(directory: Path) -> Callable[[int, float], int]:
    path = str(directory)

    def work(number: int, seconds: float) -> int:
        descriptor = os.open(f"{path}/{os.getpid()}", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        os.write(descriptor, f"{number}\n".encode())
        os.close(descriptor)
        time.sleep(seconds)
        return 3 * number

    return work


def durations(seed: int) -> list[float]:
    chance = random.Random(seed)
    return [chance.uniform(0, SECONDS_MAX) for _ in range(TASKS)]


def starts(directory: Path) -> Counter[int]:
    """Return how often each task started."""
    return Counter(
        int(line) for path in directory.iterdir() for line in path.read_text().split()
    )


def pids_of(rc: Client) -> dict[int, int]:
    return {e: info.peer.pid for e, info in rc.connection.ledger.engines.items()}


def controller_pid(cluster: Cluster) -> int:
    assert cluster.controller is not None
    return cluster.controller.pid


def recorder_pid(cluster: Cluster) -> int:
    """Wait for the recorder, which starts with the first records."""
    while not (children := children_of(controller_pid(cluster))):
        time.sleep(0.01)
    (child,) = children
    return child.pid


def kill(*pids: int) -> None:
    for pid in pids:
        psutil.Process(pid).kill()


def victims(what: str, cluster: Cluster, rc: Client, chance: random.Random) -> list[int]:
    """Return whom to kill."""
    engines = pids_of(rc)
    match what:
        case "recorder":
            return [recorder_pid(cluster)]
        case "controller":
            return [controller_pid(cluster)]
        case "controller and recorder":
            return [recorder_pid(cluster), controller_pid(cluster)]
        case "an engine":
            return [engines[chance.choice(sorted(engines))]]
        case "all engines":
            return list(engines.values())
        case _:
            raise ValueError(what)


def check_history(rc: Client, task_ids: list[str], failed: set[str]) -> None:
    """Check that each task has ended exactly once in the database, as its client was told."""
    query = {"msg_id": {"$in": task_ids}}
    give_up_s = time.monotonic() + TIMEOUT_S
    while True:
        records = rc.db_query(query, keys=["status", "completed"])
        if all(record["completed"] is not None for record in records):
            break
        assert time.monotonic() < give_up_s, "some tasks never ended in the database"
    assert sorted(str(record["msg_id"]) for record in records) == sorted(task_ids)
    lost = {str(record["msg_id"]) for record in records if record["status"] != "ok"}
    assert lost == failed
    check_recorded_engines(rc)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(n=ENGINES, profile_dir=tmp_path / "profile", restart=True)
    with cluster as rc:
        rc[:].scatter("names", list(range(ENGINES)), block=True)
        yield cluster


@pytest.fixture
def started(tmp_path: Path) -> Path:
    directory = tmp_path / "started"
    directory.mkdir()
    return directory


def values_and_failures(result: AsyncResult) -> tuple[list[object], set[str]]:
    """Return what each task came to, and the ids of those that were lost with an engine."""
    values: list[object] = []
    failed: set[str] = set()
    for value, task_id in zip(
        result.get(TIMEOUT_S, return_exceptions=True), result.msg_ids, strict=True
    ):
        if isinstance(value, EngineError):
            failed.add(task_id)
        values.append(value)
    return values, failed


# A busy machine may need seconds to start another process, and the client says so.
@pytest.mark.filterwarnings("ignore:the controller has not answered", "ignore:tasks wait")
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    "what",
    [
        "controller and recorder",
        *extended("all engines", "recorder", "controller", "an engine"),
    ],
)
def test_nothing_is_lost_and_nothing_runs_twice(
    cluster: Cluster, started: Path, what: str, seed: int
) -> None:
    chance = random.Random(seed)
    with cluster.connect_client_sync() as rc:
        rc.hub_history()  # the recorder is there
        before = pids_of(rc)
        result = rc.load_balanced_view().map_async(
            make_work(started), range(TASKS), durations(seed), chunksize=1
        )
        until = chance.randrange(TASKS // 20, TASKS // 2)
        rc.wait([result.msg_ids[until]], TIMEOUT_S)
        killed = victims(what, cluster, rc, chance)
        kill(*killed)
        values, failed = values_and_failures(result)
        wrong = [
            v for n, v in enumerate(values) if v != 3 * n and not isinstance(v, EngineError)
        ]
        assert wrong == []
        counts = starts(started)
        assert max(counts.values()) == 1
        ended_well = {n for n, value in enumerate(values) if not isinstance(value, EngineError)}
        assert ended_well <= counts.keys()
        assert len(failed) <= len(killed), "more failed than what was running"
        if "engine" not in what:
            assert failed == set()
            assert pids_of(rc) == before
            assert rc[:].gather("names", block=True) == list(range(ENGINES))
        check_history(rc, list(result.msg_ids), failed)


SCRIPT = """
    import sys
    sys.path[:0] = {path!r}
    from pathlib import Path
    from parallelz import Client
    from test_contract import TASKS, durations, make_work

    rc = Client(profile_dir={profile!r})
    work = make_work(Path({started!r}))
    work.__module__ = "__main__"
    lv = rc.load_balanced_view()
    result = lv.map_async(work, range(TASKS), durations({seed}), chunksize=1)
    rc.wait([result.msg_ids[{until}]])
    print(rc.connection.session_id, flush=True)
    rc.wait()
"""


@pytest.mark.parametrize("seed", SEEDS)
def test_a_client_that_is_killed_comes_back_and_collects(
    cluster: Cluster, started: Path, seed: int
) -> None:
    until = random.Random(seed).randrange(TASKS // 20, TASKS // 2)
    script = textwrap.dedent(SCRIPT).format(
        path=[str(Path(__file__).parent), str(Path(__file__).parents[2] / "support")],
        profile=str(cluster.profile_dir),
        started=str(started),
        seed=seed,
        until=until,
    )
    command = [sys.executable, "-c", script]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        session = process.stdout.readline().strip()
        process.kill()
    with cluster.connect_client_sync() as rc:
        result = rc.get_result([f"{session}-{number}" for number in range(TASKS)])
        values, failed = values_and_failures(result)
        assert values == [3 * number for number in range(TASKS)]
        assert starts(started) == Counter(range(TASKS))
        check_history(rc, list(result.msg_ids), failed)


@pytest.mark.filterwarnings("ignore:the controller has not answered")
def test_who_has_results_can_wait_until_the_history_has_them(cluster: Cluster) -> None:
    with cluster.connect_client_sync() as rc:
        rc.hub_history()  # the recorder is there
        recorder = psutil.Process(recorder_pid(cluster))
        recorder.suspend()
        result = rc.load_balanced_view().map_async(abs, range(100))
        assert result.get(TIMEOUT_S) == list(range(100))
        assert result.sent
        assert not result.wait_for_send(0.3)
        recorder.resume()
        assert result.wait_for_send(TIMEOUT_S)
        kill(recorder.pid, controller_pid(cluster))
    with cluster.connect_client_sync(timeout=TIMEOUT_S) as other:
        assert other.get_result(result.msg_ids).get(TIMEOUT_S) == list(range(100))


@pytest.mark.linux(reason="it reads /proc")
def test_only_the_recorder_has_a_lower_priority(tmp_path):
    def priority(pid):
        group = Path(f"/proc/{pid}/autogroup")
        return psutil.Process(pid).nice(), group.exists() and group.read_text().split()[-1:]

    before, cluster = priority(os.getpid()), Cluster(n=1, profile_dir=tmp_path)
    with cluster as rc:
        rc.hub_history()
        assert priority(recorder_pid(cluster))[0] == min(before[0] + 5, 19)
        assert priority(controller_pid(cluster))[0] == rc[0].apply_sync(os.nice, 0) == before[0]
        assert priority(os.getpid()) == before


def test_a_stop_waits_until_the_journal_is_in_the_history(tmp_path, monkeypatch):
    monkeypatch.setattr("parallelz.client.last_tasks.HISTORY_NOTICE_S", 0.0)
    monkeypatch.setattr("parallelz.client.last_tasks.NOTICE_S", TIMEOUT_S)
    cluster, told = Cluster(n=1, profile_dir=tmp_path), []
    with cluster as rc:
        rc.load_balanced_view().map_sync(abs, range(10))
        poller = OverviewPoller(rc.connection)
        rc.hub_history()
        while poller.poll(TIMEOUT_S).totals.unrecorded_bytes:
            time.sleep(0.01)
        recorder = psutil.Process(recorder_pid(cluster))
        recorder.suspend()
        monkeypatch.setattr(
            "parallelz.client.last_tasks.warn_user",
            lambda t, _: (told.append(t), recorder.resume()),
        )
    assert "writes its history" in told[0]


def test_a_stop_waits_for_a_slow_recorder(tmp_path, monkeypatch):
    monkeypatch.setattr("parallelz.client.last_tasks.HISTORY_NOTICE_S", 0.0)
    monkeypatch.setattr("parallelz.client.last_tasks.NOTICE_S", TIMEOUT_S)
    cluster = Cluster(n=1, profile_dir=tmp_path)
    with cluster as rc:
        rc.hub_history()
        recorder = psutil.Process(recorder_pid(cluster))
        recorder.suspend()
        monkeypatch.setattr(
            "parallelz.client.last_tasks.warn_user", lambda *_: recorder.resume()
        )
        result = rc.load_balanced_view().map_async(abs, range(10))
        result.get(TIMEOUT_S)
        assert not result.wait_for_send(0.1)
    with Cluster(n=1, profile_dir=tmp_path) as rc:
        assert rc.get_result(result.msg_ids).get(TIMEOUT_S) == list(range(10))
