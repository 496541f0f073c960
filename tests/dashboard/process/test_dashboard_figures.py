"""Each count, time and index that the dashboard and `top` give equals what the client has."""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import psutil
import pytest
from helpers_gate import wait_at

import parallelz
from parallelz import Client, Cluster
from parallelz.cli.top_screen import lines_of
from parallelz.client.performance.report import report_about
from parallelz.client.performance.sampling import Sampler
from parallelz.client.results.recorded import recorded_tasks
from parallelz.dashboard import live_state
from parallelz.dashboard.live_state import LiveState, WatchedCluster
from parallelz.dashboard.records import Records

pytestmark = [pytest.mark.process, pytest.mark.slow]

TIMEOUT_S = 60
COUNT = 45
BAD = [3, 4, 17, 44]


class Seen:
    """What the pages get from the dashboard's server."""

    def __init__(self, profile_dir: Path) -> None:
        cluster = WatchedCluster(profile_dir)
        self.watch = LiveState(cluster)
        self.records = Records(cluster, self.watch)

    def now(self) -> dict[str, Any]:
        return self.watch.state()

    def bars(self, kind: str, function: str) -> list[dict[str, Any]]:
        return [each for each in self.now()[kind] if each["function"].endswith(function)]

    def failed(self, function: str) -> list[dict[str, Any]]:
        self.records._catch_up()
        (group,) = (k for k in self.records.failures(0) if k.function.endswith(function))
        found: Any = self.records.failed(0, group.key, 500)
        assert group.count == found["count"] == len(found["tasks"])
        return list(found["tasks"])


@pytest.fixture
def watching(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[Path], Seen]]:
    monkeypatch.setattr(live_state, "PERIOD_S", 0.0)
    monkeypatch.setattr(live_state, "ANSWER_TIMEOUT_S", TIMEOUT_S)
    with contextlib.ExitStack() as stack:

        def watch(profile_dir: Path) -> Seen:
            stack.callback((seen := Seen(profile_dir)).watch.close)
            return seen

        yield watch


@pytest.fixture
def seen(rc: Client, cluster_profile_dir: Path, watching: Callable[[Path], Seen]) -> Seen:
    return watching(cluster_profile_dir)


def task_named(name: str) -> Callable[..., int]:
    bad = BAD

    def task(item: int) -> int:
        if item in bad:
            raise ValueError(f"{name} dislikes {item}")
        return item

    task.__name__ = task.__qualname__ = name
    return task


def interleaved(rc: Client) -> Iterator[int]:
    """Yield items, with another task between some of them."""
    for item in range(COUNT):
        if item % 10 == 2:
            rc.load_balanced_view().apply_sync(abs, item)
        yield item


def swept(f: Callable[..., int], **options: Any) -> list[object]:
    with pytest.warns(parallelz.ParallelzWarning, match="cells failed"):
        rows = parallelz.sweep(f, {"item": range(COUNT)}, return_exceptions=True, **options)
    return [ValueError() if row["exception"] else row["result"] for row in rows]


KEEP: dict[str, Any] = {"return_exceptions": True}
MAPS: dict[str, Callable[[Client, Any], Any]] = {
    "plain": lambda rc, f: parallelz.map(f, range(COUNT), **KEEP),
    "chunks": lambda rc, f: parallelz.map(f, range(COUNT), chunksize=10, **KEEP),
    "blocks": lambda rc, f: rc[:].map_sync(f, range(COUNT), **KEEP),
    "lazy": lambda rc, f: parallelz.imap(f, range(COUNT), **KEEP),
    "lazy_chunks": lambda rc, f: parallelz.imap(f, iter(range(COUNT)), chunksize=7, **KEEP),
    "lazy_direct": lambda rc, f: rc[:].imap(f, range(COUNT), **KEEP),
    "lazy_interleaved": lambda rc, f: rc.load_balanced_view().imap(f, interleaved(rc), **KEEP),
    "swept": lambda rc, f: swept(f),
    "swept_chunks": lambda rc, f: swept(f, chunksize=20),
}


@pytest.mark.parametrize("name", MAPS)
def test_counts_and_indices_of_a_map(rc: Client, seen: Seen, name: str) -> None:
    before = seen.now()["counts"]
    with parallelz.using(rc):
        results = [*MAPS[name](rc, task_named(name))]
    failed = [index for index, each in enumerate(results) if isinstance(each, Exception)]
    assert (len(results), failed) == (COUNT, BAD)

    for kind in ("functions", "maps"):
        (bar,) = (each for each in seen.now()[kind] if each["function"] == name)
        assert (bar["total"], bar["done"], bar["failed"]) == (COUNT, COUNT - 4, 4)
    assert seen.now()["counts"]["failed"] - before["failed"] == 4
    tasks = [k for k in seen.failed(name) if k["name"] == name]
    assert [task["place"] for task in tasks] == [(index, 1) for index in failed]
    assert [task["evalue"] for task in tasks] == [f"{name} dislikes {k}" for k in failed]
    assert [task["arguments"].strip("{'item: }") for task in tasks] == [*map(str, failed)]
    (found,) = seen.records.search(f"{name} DISLIKES 17", "failed", 0, 10)
    assert found["error"] == f"ValueError: {name} dislikes 17"
    counts = seen.records.past_run(0, None, None, name).counts
    assert (counts["done"], counts["failed"]) == (COUNT - 4, 4)

    moment = Sampler(rc.connection).sample(TIMEOUT_S)
    assert moment is not None
    top = "\n".join(lines_of(None, moment))
    assert f" {before['failed'] + 4} failed" in top
    assert f"{name} ValueError: {name} dislikes" in top


@pytest.mark.parametrize("truth", [1, np.True_, 0, None])
def test_any_truth_value_says_whether_exceptions_are_returned(rc: Client, truth: Any) -> None:
    lv, items = rc.load_balanced_view(), range(5)
    for view, options in ((lv, {"chunksize": 2}), (rc[:], {})):
        result = view.map_async(abs, items, return_exceptions=truth, **options)
        assert result.get(TIMEOUT_S) == [*items]
    assert [*lv.imap(abs, items, return_exceptions=truth)] == [*items]


def test_a_chunk_that_an_error_ends_has_one_failure(rc: Client, seen: Seen) -> None:
    lv = rc.load_balanced_view()
    result = lv.map_async(task_named("ended"), range(10, 25), chunksize=10)
    rc.wait(result)
    assert result.exception() is not None
    (bar,) = seen.bars("maps", "ended")
    assert (bar["total"], bar["done"], bar["failed"], bar["aborted"]) == (15, 12, 1, 2)
    assert [task["place"] for task in seen.failed("ended")] == [(7, 1)]

    assert rc.resubmit(result.msg_ids[0]).exception() is not None
    assert seen.failed("ended")[-1]["place"] is None


@pytest.mark.parametrize("name", ["map", "imap", "blocks"])
def test_a_map_that_pickling_starts_has_its_own_counts(
    rc: Client, seen: Seen, name: str
) -> None:
    lv, inner = rc.load_balanced_view(), task_named(f"inner_{name}")

    class Lazy:
        def __reduce__(self) -> tuple[object, ...]:
            return len, (lv.map_sync(inner, range(COUNT), **KEEP),)

    outer, items = task_named(f"outer_{name}"), [Lazy(), *[1] * 7]
    if name == "blocks":
        results = rc[:].map_sync(outer, items)
    else:
        results = getattr(lv, name)(outer, items, chunksize=8)
    assert [*results] == [COUNT, *[1] * 7]
    assert [(k["total"], k["done"]) for k in seen.bars("maps", f"outer_{name}")] == [(8, 8)]
    bars = seen.bars("maps", f"inner_{name}")
    assert {(k["total"], k["done"], k["failed"]) for k in bars} == {(COUNT, COUNT - 4, 4)}


@pytest.mark.parametrize("kind", ["map", "imap"])
def test_items_that_the_cache_lacks_keep_their_indices(
    rc: Client, seen: Seen, tmp_path: Path, kind: str
) -> None:
    task = task_named(name := f"cached_{kind}")
    with parallelz.using(rc):
        for _ in range(2):
            list(getattr(parallelz, kind)(task, range(COUNT), cache=tmp_path, **KEEP))
    assert [each["place"][0] for each in seen.failed(name)] == BAD * 2
    assert [(k["total"], k["failed"]) for k in seen.bars("maps", name)] == [(4, 4), (COUNT, 4)]


def test_cells_and_arguments_have_their_names(rc: Client, seen: Seen) -> None:
    @dataclasses.dataclass
    class Model:
        strength: int

    class Band(enum.Enum):
        RED = 2

    def train(size: int, model: Model, band: Band) -> None:
        if model.strength == 1:
            raise ValueError("too weak")

    grid = {"size": [5, 6], "model": {"strong": Model(9), "weak": Model(1)}, "band": [Band.RED]}
    with parallelz.using(rc), pytest.warns(parallelz.ParallelzWarning, match="cells failed"):
        parallelz.sweep(train, grid, return_exceptions=True)
    tasks = seen.failed("train")
    cell = "model='weak', band='RED'"
    assert [(k["place"][0], k["cell"]) for k in tasks] == [(1, cell), (3, cell)]
    assert tasks[0]["arguments"] == "{'band': Band.RED, 'model': Model(strength=1), 'size': 5}"

    single = rc.load_balanced_view().apply_async(train, 1, Model(1), band=train)
    assert single.exception() is not None
    shown: Any = seen.records.task(single.msg_ids[0])
    assert shown["arguments"][1:] == [("", "Model(strength=1)"), ("band", "<function train>")]


def test_a_function_took_as_long_as_all_its_maps(rc: Client, seen: Seen) -> None:
    def phase(seconds: float) -> None:
        time.sleep(seconds)

    lv, began_s = rc.load_balanced_view(), time.monotonic()
    lv.map_sync(phase, [0.2] * 2)
    lv.map_sync(phase, [0.0] * 2)
    took_s = time.monotonic() - began_s
    (bar,) = seen.bars("functions", "phase")
    assert 0.2 <= bar["elapsed_s"] <= took_s


def test_a_report_of_what_is_visible_has_its_span(rc: Client, seen: Seen) -> None:
    result = rc[0].apply_async(time.sleep, 0.3)
    rc[1].apply_sync(abs, 1)
    result.get()
    seen.records._catch_up()
    (task,) = rc.db_query({"msg_id": result.msg_ids[0]}, ["completed"])
    to_s = task["completed"].timestamp() - 0.05
    run = seen.records.past_run(0, to_s - 0.1, to_s, "sleep")
    report = report_about(seen.records.as_visible(run, 0, to_s - 0.1, to_s))
    assert "<b>0.1 s</b>" in report or "<b>100 ms</b>" in report
    assert "<b>50%</b>" in report


def test_search_tells_unfinished_tasks_apart(rc: Client, seen: Seen, tmp_path: Path) -> None:
    lv = rc.load_balanced_view(0, label="apart")
    first = lv.apply_async(wait_at, tmp_path / "gate")
    others = [lv.apply_async(abs, 1), lv.with_flags(after=first).apply_async(abs, 1)]
    try:
        rc.db_query({"label": "apart"})  # which follows the submissions
        states = [each["state"] for each in seen.records.search("apart", "all", 0, 10)]
        assert states == ["waiting", "queued", "running"]
    finally:
        (tmp_path / "gate").touch()
        rc.wait(others)


@pytest.mark.filterwarnings("ignore::parallelz.ParallelzWarning")
def test_after_a_restart_the_counts_say_so_and_the_failures_are_whole(
    tmp_path: Path, watching: Callable[[Path], Seen]
) -> None:
    gate, check = tmp_path / "gate", task_named("check")

    def survey(item: int) -> int:
        if item == 20:
            wait_at(gate)
        return check(item)

    with Cluster(n=1, profile_dir=tmp_path, cluster_id="") as rc:
        result = rc.load_balanced_view().map_async(survey, range(COUNT), chunksize=10, **KEEP)
        rc.wait(result.msg_ids[0])
        rc.db_query({})
        psutil.Process(rc.cluster.controller.pid).kill()
        gate.touch()
        failed = [k for k, each in enumerate(result.get()) if isinstance(each, Exception)]
        seen = watching(tmp_path)
        assert seen.now()["is_restarted"]
        assert [task["place"][0] for task in seen.failed("survey")] == failed == BAD
        moment = Sampler(rc.connection).sample(TIMEOUT_S)
        assert moment is not None
        assert "was restarted" in "\n".join(lines_of(None, moment))


def test_the_records_of_a_sweep_do_not_repeat_many_names(rc: Client) -> None:
    def visit(subject: int, model: int) -> None:
        pass

    grid = {"subject": {f"{k:050}": k for k in range(100)}, "model": {"weak": 1}}
    with parallelz.using(rc):
        parallelz.sweep(visit, grid, chunksize=1)
    found = rc.db_query({"name": {"$regex": "visit$"}}, ["msg_id"])
    first, second = recorded_tasks(rc.connection, [each["msg_id"] for each in found[:2]])
    assert first.options is second.options
    assert first.options is not None
    assert first.options.items is not None
    assert first.options.items.cell_text(0) == "model='weak'"
