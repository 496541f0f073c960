"""What ran when: as a trace, as a page, and in words."""

from __future__ import annotations

import json
import re
import zlib
from base64 import b64decode
from pathlib import Path

import msgspec
import pytest
from helpers_systems import HOME

from parallelz.client.performance.heatmap import (
    COLUMNS_COUNT,
    FAILED_COLOR,
    colors_of,
    picture_of,
)
from parallelz.client.performance.past_run import KEYS, PastRun, run_of
from parallelz.client.performance.report import busy_share, findings, report_about, write_report
from parallelz.client.performance.trace import write_trace
from parallelz.ids import TaskId
from parallelz.protocol.messages import Dependency, TaskOptions
from parallelz.store.interface import EngineChange

START_S = 1.7e9


def record(number: int, start_s: float, end_s: float, **known: object) -> dict[str, object]:
    """Return a record of a task that was submitted at `START_S`."""
    engine = known.pop("engine", 0)
    return {
        **dict.fromkeys(KEYS),
        "msg_id": f"me-{number}",
        "name": "fit",
        "status": "ok",
        "submitted": START_S,
        "arrived": START_S + 0.001,
        "started": START_S + start_s,
        "completed": START_S + end_s,
        "received": START_S + end_s + 0.002,
        "engine_id": engine,
        "engine_uuid": f"e{engine}",
        "host": f"node{engine}",
        **known,
    }


@pytest.fixture
def run() -> PastRun:
    """Return a run in which one task needs another, one fails and one never starts."""
    after = TaskOptions(after=Dependency([TaskId("me-0"), TaskId("other-9")]))
    return run_of(
        [
            record(2, 6.0, 10.0, options=msgspec.msgpack.encode(after), label="last"),
            record(0, 1.0, 4.0),
            record(1, 1.0, 2.0, engine=1, status="error", ename="KeyError", evalue="</td>"),
            record(3, 0.0, 0.0, started=None, status="aborted"),
        ]
    )


def test_trace_has_tasks_on_engines_and_arrows_between_them(
    run: PastRun, tmp_path: Path
) -> None:
    write_trace(run, tmp_path / "run.json")
    events = json.loads((tmp_path / "run.json").read_text())["traceEvents"]
    tasks = {event["args"]["task"]: event for event in events if event["ph"] == "X"}
    names = {e["tid"]: e["args"]["name"] for e in events if e["name"] == "thread_name"}
    assert [(key, x["ts"], x["dur"]) for key, x in tasks.items()] == [
        ("me-0", 1e6, 3e6),
        ("me-1", 1e6, 1e6),
        ("me-2", 6e6, 4e6),
    ]
    assert names[tasks["me-1"]["tid"]] == "engine 1"
    assert tasks["me-1"]["args"]["error"] == "KeyError: </td>"
    assert tasks["me-2"]["name"] == "last"
    assert tasks["me-2"]["args"]["waited in ms"] == pytest.approx(5999)
    start, end = (event for event in events if event["name"] == "dependency")
    assert (start["ph"], end["ph"], start["id"]) == ("s", "f", end["id"])
    assert 1e6 < start["ts"] < 4e6  # inside the first task
    assert end["ts"] == 6e6
    counts = [event["args"] for event in events if event["ph"] == "C"]
    assert max(count["running"] for count in counts) == 2
    assert counts[-1] == {"running": 0, "waiting": 0}


def test_clock_of_another_host_is_corrected() -> None:
    late = record(0, 1.0, 2.0, received=START_S + 1.5)  # half a second fast
    early = record(1, -3.0, -2.0, engine=1, received=START_S + 5)
    tasks = {task.id: task for task in run_of([late, early]).tasks}
    assert tasks[TaskId("me-0")].completed_s == START_S + 1.5
    assert tasks[TaskId("me-1")].started_s == START_S + 0.001
    assert tasks[TaskId("me-1")].ran_s == pytest.approx(1.0)


def test_report_shows_everything_and_no_html_of_users(run: PastRun, tmp_path: Path) -> None:
    write_report(run, tmp_path / "run.html")
    page = (tmp_path / "run.html").read_text()
    for text in (
        "KeyError: &lt;/td&gt;",
        "<b>1</b><span>aborted",
        "me-2",
        "node1",
        "<td>parallelz</td><td>0.",
    ):
        assert text in page
    assert "KeyError: </td>" not in page
    assert "http" not in page.replace("http-equiv", "")  # it needs no network


def test_report_about_nothing_says_so(tmp_path: Path) -> None:
    write_report(run_of([]), tmp_path / "run.html")
    write_trace(run_of([]), tmp_path / "run.json")
    assert "No task has run" in (tmp_path / "run.html").read_text()
    assert json.loads((tmp_path / "run.json").read_text())["traceEvents"]


def test_picture_is_transparent_where_nothing_ran(run: PastRun) -> None:
    data = b64decode(picture_of(run, colors_of(run)).partition(",")[2])
    start = data.index(b"IDAT") + 4
    lines = zlib.decompressobj().decompress(data[start:])
    assert len(lines) == 2 * (1 + 4 * COLUMNS_COUNT)
    opacities = lines[4 : 4 * COLUMNS_COUNT + 1 : 4]  # of the first engine
    assert [opacities[int(COLUMNS_COUNT * share)] for share in (0.05, 0.2, 0.5, 0.8)] == [
        0,
        255,
        0,
        255,
    ]


def test_findings_name_the_cause() -> None:
    tail = run_of([record(0, 0.1, 1.0), record(1, 0.1, 9.0, engine=1)])
    assert "In the last 8.0 s, half of the engines" in " ".join(findings(tail))
    assert "divide them" in " ".join(findings(tail))
    late = run_of([record(0, 0.1, 1.0), record(1, 9.0, 9.001, engine=1)])
    assert [*findings(late)] == [
        "In the last 8.0 s, half of the engines had nothing left to do."
    ]
    short = run_of([record(n, n, n + 0.001) for n in range(10)])
    assert "The tasks are short: 1 ms on average" in " ".join(findings(short))
    failed = run_of([record(0, 0.1, 5.0, status="error")])
    assert "100% of the time went into tasks that failed" in " ".join(findings(failed))
    good = run_of([record(n, 0.01, 5.0, engine=n) for n in range(4)])
    assert [*findings(good)] == []
    assert busy_share(good) > 0.99


def test_engines_are_idle_only_while_they_are_in_the_cluster() -> None:
    records = [record(0, 0.0, 5.0), record(1, 6.0, 10.0, engine=1)]
    left = EngineChange("e0", 0, START_S + 5, "it was restarted")
    replaced = run_of(records, [left, EngineChange("e1", 1, START_S + 6, "")])
    assert busy_share(replaced) > 0.99
    assert [*findings(replaced)] == []
    both = run_of(records, [EngineChange(f"e{n}", n, START_S - 60, "") for n in (0, 1)])
    assert busy_share(both) == pytest.approx(0.45, abs=0.01)


def test_report_groups_all_failures_by_cause_even_without_a_start() -> None:
    tiles = [
        record(n, n, n + 1, status="error", ename="ValueError", evalue=f"tile {n} is empty")
        for n in range(30)
    ]
    lost = record(30, 0, 0, started=None, status="engine-lost", ename="EngineError", evalue="9")
    page = report_about(run_of([*tiles, lost, record(31, 0, 1, status="aborted")]))
    assert "<b>31</b><span>failed" in page
    assert page.count("is empty") == page.count("EngineError") == 1
    assert "EngineError" in report_about(run_of([lost]))


@pytest.mark.parametrize(
    ("span_s", "ticks"),
    [(97.6, ["0 s", "15 s", "30 s"]), (0.3, ["0 ms", "50 ms"]), (40_000, ["0 h", "2 h"])],
)
def test_ticks_are_at_round_times(span_s: float, ticks: list[str]) -> None:
    page = report_about(run_of([record(0, 0.01, span_s)]))
    assert re.findall(r'<span style="left:[^>]*>([^<]*)', page)[: len(ticks)] == ticks


def test_picture_shows_a_short_failure_among_long_tasks() -> None:
    run = run_of([record(0, 0.01, 500), record(1, 500, 500.001, status="error")])
    data = b64decode(picture_of(run, colors_of(run)).partition(",")[2])
    line = zlib.decompressobj().decompress(data[data.index(b"IDAT") + 4 :])
    assert line.count(bytes.fromhex(f"{FAILED_COLOR[1:]}ff")) == 3


def test_a_name_of_another_format_gets_the_right_suffix(run: PastRun, tmp_path: Path) -> None:
    with pytest.warns(UserWarning, match=r"run\.PDF\.html'; a browser can print"):
        write_report(run, tmp_path / "run.PDF")
    with pytest.warns(UserWarning, match=r"run\.html\.json"):
        write_trace(run, tmp_path / "run.html")
    assert sorted(each.name for each in tmp_path.iterdir()) == ["run.PDF.html", "run.html.json"]


def test_a_report_can_go_to_the_home_directory(run, tmp_path, monkeypatch):
    monkeypatch.setenv(HOME, str(tmp_path))
    write_report(run, "~/run.html")
    assert (tmp_path / "run.html").exists()


def test_the_report_names_loaded_packages_by_their_distributions(run, tmp_path):
    import zmq

    page = write_report(run, tmp_path / "run.html", [], is_own=True).read_text("utf-8")
    assert f"msgspec {msgspec.__version__}" in page
    assert f"pyzmq {zmq.__version__}" in page
