"""The web server without a browser and without a cluster."""

from __future__ import annotations

import asyncio
import json
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlencode

import pytest
from helpers_history import BEGIN_S, CLIENT, write_history

from parallelz import settings
from parallelz.client.performance.metrics import CONTENT_TYPE
from parallelz.dashboard import live_state, records
from parallelz.dashboard.access import TOKEN_HEADER, Access
from parallelz.dashboard.app import make_app
from parallelz.dashboard.live_state import LiveState, WatchedCluster
from parallelz.launch import cluster_file
from parallelz.store.sqlite.reader import EndedTasks


class Site:
    """The dashboard of a cluster that has ended."""

    def __init__(self, profile_dir: Path) -> None:
        self.access = Access()
        cluster = WatchedCluster(profile_dir)
        self.watch = LiveState(cluster)
        self._app = make_app(cluster, self.watch, self.access)

    def get(self, path: str, **headers: str) -> tuple[int, dict[str, str], bytes]:
        """Send a request; return the status, the headers and the body."""
        messages: list[Any] = []

        async def receive() -> dict[str, object]:
            await asyncio.Event().wait()  # the browser stays, and sends nothing more
            return {}

        async def send(message: Any) -> None:
            messages.append(message)

        path, _, query = path.partition("?")
        sent = {"host": "127.0.0.1:8790", **headers}
        scope = {
            "type": "http",
            "http_version": "1.1",
            "method": "GET",
            "path": path,
            "root_path": "",
            "query_string": query.encode(),
            "headers": [(k.replace("_", "-").encode(), v.encode()) for k, v in sent.items()],
        }
        asyncio.run(self._app(scope, receive, send))
        start, *parts = messages
        names = {name.decode(): value.decode() for name, value in start["headers"]}
        return start["status"], names, b"".join(part.get("body", b"") for part in parts)

    def ask(self, question: str, **parameters: object) -> Any:
        """Return the answer to a question that knows the token."""
        path = f"/api/{question}?{urlencode(parameters)}"
        _, _, body = self.get(path, **{TOKEN_HEADER: self.access.token})
        return json.loads(body)


@pytest.fixture(scope="module")
def profile_dir(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("profile")
    write_history(directory, task_count=1000, engine_count=4)
    settings.log_file(directory, "", "controller").write_bytes(b"first line\nsecond line\n")
    return directory


@pytest.fixture
def site(profile_dir: Path) -> Iterator[Site]:
    made = Site(profile_dir)
    yield made
    made.watch.close()


@pytest.mark.parametrize(
    "question",
    [
        "overview",
        "usage",
        "usual",
        "stacks",
        "runs",
        "stream",
        "search",
        "failures",
        "failed",
        "task",
        "logs",
        "log",
    ],
)
def test_questions_need_the_token(site: Site, question: str) -> None:
    assert site.get(f"/api/{question}")[0] == 403
    assert site.get(f"/api/{question}?token={site.access.token}")[0] == 403  # proxies log it
    assert site.get(f"/api/{question}", **{TOKEN_HEADER: site.access.token})[0] == 200


def test_pages_hold_no_secret_and_load_nothing_from_elsewhere(site: Site) -> None:
    status, headers, body = site.get("/")
    assert status == 200
    assert b"app.js" in body
    assert b"http" not in body
    assert site.access.token.encode() not in body
    assert "default-src 'none'" in headers["content-security-policy"]
    assert site.get("/app.js")[0] == 200
    assert site.get("/../app.py")[0] == 404


def test_a_name_that_was_bent_to_this_host_gets_nothing(site: Site) -> None:
    assert site.get("/", host="evil.example")[0] == 403
    secret = {TOKEN_HEADER: site.access.token}
    assert site.get("/api/runs", host="evil.example", **secret)[0] == 403


def test_the_past_can_be_seen_without_a_cluster(site: Site) -> None:
    assert site.ask("overview")["absence"] == "no cluster is running"
    assert site.ask("runs") == [{"number": 1, "started_s": BEGIN_S, "next_s": None}]
    failure, _ = site.ask("failures")  # of two functions
    assert (failure["count"], failure["cause"]) == (1, "no file 999")
    task = site.ask("task", id=failure["task_ids"][0])
    assert (task["traceback"], task["host"]) == ("the traceback", "node0")
    assert site.ask("task", id="nobody-1") is None


def test_tasks_are_found_by_parts_of_their_texts(site: Site) -> None:
    found = site.ask("search", text="NO FILE 499")
    assert [task["msg_id"] for task in found] == [f"{CLIENT}-499"]
    assert site.ask("search", text=f" {CLIENT}-499 ") == found
    assert site.ask("search", text=".*") == []  # not a pattern
    assert len(site.ask("search", text="<script>")) == 200
    assert len(site.ask("search", status="failed")) == 2
    assert len(site.ask("search", count=900)) == 900  # all were submitted at the same time


def test_invalid_questions_are_told(site: Site) -> None:
    assert "not a valid question" in site.ask("stream", run="x")["error"]


def test_metrics_can_be_scraped_with_the_token(site: Site) -> None:
    token = site.access.token
    assert site.get("/metrics")[0] == 401
    assert site.get("/metrics", authorization="Bearer x")[0] == 401
    assert site.get(f"/metrics?token={token}", authorization="Bearer x")[0] == 401
    assert site.get(f"/metrics?token={token}", host="evil.example")[0] == 403
    for path, headers in (
        (f"/metrics?token={token}", {}),
        ("/metrics", {"authorization": f"Bearer {token}"}),
    ):
        status, answered, body = site.get(path, **headers)
        assert (status, answered["content-type"]) == (200, CONTENT_TYPE)
        assert b"\nparallelz_up 0\n" in body  # there is no cluster


def test_logs_are_read_on_but_no_other_files(site: Site) -> None:
    assert [log["name"] for log in site.ask("logs")] == ["controller.log"]
    part = site.ask("log", name="controller.log")
    assert part == {"text": "first line\nsecond line\n", "begin": 0, "end": 23}
    assert site.ask("log", name="controller.log", after=11)["text"] == "second line\n"
    assert site.ask("log", name="../parallelz.sqlite") is None


def test_a_log_that_vanishes_while_it_is_listed_is_told(
    site: Site, profile_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    gone = settings.log_file(profile_dir, "", "gone")
    monkeypatch.setattr(settings, "log_files", lambda *_: [gone])
    assert repr(str(gone)) in site.ask("logs")["error"]


def test_pages_that_open_together_share_what_is_read(
    profile_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def open_slowly(*arguments: Any) -> EndedTasks:
        time.sleep(0.1)
        return EndedTasks(*arguments)

    monkeypatch.setattr(records, "EndedTasks", open_slowly)
    cluster = WatchedCluster(profile_dir)
    found = records.Records(cluster, LiveState(cluster))
    with ThreadPoolExecutor(4) as pages:
        assert len(set(pages.map(found.stream, [0] * 4))) == 1


def test_logs_of_engines_are_named_and_sorted_by_id(tmp_path: Path) -> None:
    write_history(tmp_path, task_count=1, engine_count=1)
    directory = settings.log_file(tmp_path, "", "engines-1").with_suffix("")
    directory.mkdir()
    for pid, text in ((50, "= engine 10\n"), (900, "= engine 2\n"), (70, "it never joined\n")):
        (directory / f"ipenginez-{pid}.log").write_text(f"12:00:00 I parallelz: {text}")
    assert [log["engine_id"] for log in Site(tmp_path).ask("logs")] == [None, 2, 10]


@pytest.mark.parametrize(("count_max", "is_cut"), [(999, True), (1000, False)])
def test_the_stream_and_the_report_say_when_a_run_has_too_many_tasks(
    profile_dir: Path, monkeypatch: pytest.MonkeyPatch, count_max: int, is_cut: bool
) -> None:
    monkeypatch.setattr(records, "TASKS_KEPT_MAX", count_max)
    site = Site(profile_dir)
    _, _, body = site.get("/api/stream", **{TOKEN_HEADER: site.access.token})
    head = json.loads(body[4 : 4 + int.from_bytes(body[:4], "little")])
    assert head["has_skipped"] is is_cut
    _, _, report = site.get("/api/report", **{TOKEN_HEADER: site.access.token})
    assert (b"covers only the latest" in report) is is_cut


def test_no_page_waits_for_a_cluster_that_is_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_history(tmp_path, task_count=1, engine_count=1)
    left_behind = settings.connection_file(tmp_path, "", "client")
    left_behind.parent.mkdir(exist_ok=True)
    left_behind.touch()
    monkeypatch.setattr(cluster_file, "read", lambda _: SimpleNamespace(is_running=False))
    threads: SimpleQueue[threading.Thread] = SimpleQueue()
    is_over = threading.Event()

    def try_for_long(_: object) -> str:
        threads.put(threading.current_thread())
        is_over.wait(60)
        return "nobody answers"

    monkeypatch.setattr(live_state, "_client_of", try_for_long)
    site = Site(tmp_path)
    assert site.ask("task", id=f"{CLIENT}-0")["msg_id"] == f"{CLIENT}-0"
    assert site.ask("overview")["absence"] == "no cluster is running"
    attempt = threads.get()
    assert attempt.name == "parallelz-connect"
    assert attempt.is_alive()
    is_over.set()
    attempt.join()
