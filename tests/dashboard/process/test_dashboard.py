"""The dashboard of a real cluster, asked as its pages do."""

from __future__ import annotations

import contextlib
import json
import math
import os
import re
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import numpy as np
import psutil
import pytest
from helpers_postgres import PostgresServer, needs_psycopg, new_database
from helpers_processes import words_of
from helpers_systems import OWN_TERMINAL, press_ctrl_c
from helpers_warnings import wait_until_warned

from parallelz import Client, Cluster
from parallelz.client.wire.queries import OverviewPoller
from parallelz.dashboard import live_state
from parallelz.dashboard.live_state import LiveState, WatchedCluster
from parallelz.ids import EngineId
from parallelz.protocol.messages import Usage

pytestmark = pytest.mark.process

TIMEOUT_S = 60

Ask = Callable[..., Any]


def answer_when(is_ready: Callable[[Any], object], ask: Ask, question: str, **more: str) -> Any:
    """Ask repeatedly, as pages do, because an answer may describe an earlier moment."""
    give_up_s = time.monotonic() + TIMEOUT_S
    while not is_ready(answer := ask(question, **more)):
        assert time.monotonic() < give_up_s, answer
        time.sleep(0.05)
    return answer


def asking(url: str) -> Ask:
    """Return a function that asks a dashboard, once that has heard from its cluster."""
    address, _, token = url.partition("#token=")

    def ask(question: str, **parameters: str) -> Any:
        query = urllib.parse.urlencode(parameters)
        request = urllib.request.Request(f"{address}api/{question}?{query}")
        request.add_header("x-parallelz-token", token)
        with urllib.request.urlopen(request) as answer:
            data = answer.read()
        if question == "stream":  # the header of columns of numbers
            data = data[4 : 4 + int.from_bytes(data[:4], "little")]
        return json.loads(data)

    answer_when(lambda seen: "engines" in seen, ask, "overview")
    return ask


def test_a_client_opens_it_and_ends_it(cluster: Client, cluster_profile_dir: Path) -> None:
    with Client(profile_dir=cluster_profile_dir) as rc:
        dashboard = rc.dashboard(0, browser=False)
        assert rc.dashboard() is dashboard
        ask = asking(dashboard.url)
        failed = rc.load_balanced_view().apply_async(divmod, 1, 0)
        rc.wait(failed)
        assert failed.exception() is not None

        seen = answer_when(lambda seen: seen["counts"]["failed"], ask, "overview")
        assert [engine["state"] for engine in seen["engines"]] == ["idle", "idle"]
        assert seen["engines"][0]["memory_bytes"] > 1_000_000
        task = ask("task", id=failed.msg_ids[0])
        assert (task["name"], task["ename"]) == ("divmod", "ZeroDivisionError")
        assert task["arguments"] == [["", "1"], ["", "0"]]
        assert task["story"][-1]["finish"] == "ended"
        assert ask("failures")[-1]["count"] >= 1

        children = psutil.Process().children()
        (process,) = (c for c in children if "parallelz.dashboard.server" in words_of(c))
        assert dashboard.url.partition("=")[2] not in " ".join(process.cmdline())
    assert not process.is_running()
    assert repr(dashboard) == "<Dashboard: closed>"


def test_prometheus_reads_the_cluster_from_the_dashboard(
    cluster: Client, cluster_profile_dir: Path
) -> None:
    with Client(profile_dir=cluster_profile_dir) as rc:
        url = rc.dashboard(0, browser=False).url
        asking(url)
        address, _, token = url.partition("#token=")
        request = urllib.request.Request(f"{address}metrics")
        request.add_header("authorization", f"Bearer {token}")
        with urllib.request.urlopen(request) as answer:
            text = answer.read().decode()
    assert "\nparallelz_up 1\n" in text
    assert 'state="idle"} 2\n' in text
    assert 'parallelz_memory_bytes{role="controller"}' in text


def test_supervisors_tell_what_their_engines_use(rc: Client) -> None:
    poller = OverviewPoller(rc.connection)
    usage: Mapping[EngineId, Usage] = {}
    while set(usage) != {0, 1}:  # as seen from any host
        overview = poller.poll(1.0)
        usage = {} if overview is None else overview.usage
    assert all((each.memory_bytes or 0) > 1_000_000 for each in usage.values())


def test_what_waits_is_explained(cluster: Client, cluster_profile_dir: Path) -> None:
    with Client(profile_dir=cluster_profile_dir) as rc:
        ask = asking(rc.dashboard(0, browser=False).url)
        lv = rc.load_balanced_view()
        wanting = lv.with_flags(labels=["gpu"]).apply_async(abs, 1)
        wait_until_warned(wanting, "label 'gpu'")
        later = lv.with_flags(after=[wanting]).apply_async(abs, 1)
        assert later.wait_for_send(TIMEOUT_S)
        seen = answer_when(lambda seen: seen["waiting_count"], ask, "overview")
        rc.cancel([wanting, later])
        (queue,) = seen["queues"]
        assert queue["why"] == "no engine has the label 'gpu'"
        assert re.match(
            rf"\S+ waits for .* \({wanting.msg_ids[0]}\), which is queued", seen["awaited"]
        )


def check_places(rc: Client, ask: Ask) -> None:
    """Check that a group of failures lists its tasks, each with its index in its map."""
    lv = rc.load_balanced_view()
    for result in (
        lv.map_async(math.sqrt, [4, -1, 9, -2]),
        lv.apply_async(math.sqrt, -3),
        lv.map_async(math.sqrt, [1, 1, 1, 1, -4], chunksize=3),
        lv.map_async(math.sqrt, np.array([1, 1, -5]), chunksize=2),
    ):
        rc.wait(result)
        assert result.exception() is not None
    assert len(rc.db_query({"status": "failed", "name": "sqrt"})) == 5
    (group,) = (each for each in ask("failures") if each["function"] == "sqrt")
    tasks = ask("failed", group=group["key"])["tasks"]
    assert [task["place"] for task in tasks] == [[1, 1], [3, 1], None, [4, 1], [2, 1]]
    assert ask("task", id=tasks[1]["msg_id"])["place"] == [3, 1]
    rc.purge_hub_results(rc.db_query({"name": "sqrt"}, ["msg_id"])[0]["msg_id"])
    assert ask("task", id=tasks[1]["msg_id"])["place"] is None  # rather than a wrong one


def check_past(store: str, profile_dir: Path) -> None:
    """Check the pages over a history that is not in a file."""
    with Cluster(n=2, profile_dir=profile_dir, store=store) as rc:
        lv = rc.load_balanced_view()
        failed = lv.apply_async(divmod, 1, 0)
        rc.wait(failed)
        assert failed.exception() is not None
        ask = asking(rc.dashboard(0, browser=False).url)
        ((number, _, next_s),) = (run.values() for run in ask("runs"))
        assert next_s is None
        assert [found["count"] for found in ask("failures", run=str(number))] == [1]
        assert [task["name"] for task in ask("search", text="DIVM", run="0")] == ["divmod"]
        task = ask("task", id=failed.msg_ids[0])
        assert (task["ename"], task["arguments"]) == (
            "ZeroDivisionError",
            [["", "1"], ["", "0"]],
        )
        names = []
        for count in (1, 2):  # each is read once
            lv.apply_sync(abs, -count)
            while len(names) <= count:
                head = ask("stream", after=str(len(names)))
                names += ["?"] * head["count"]
            assert head["next"] == len(names) == count + 1
        check_places(rc, ask)
        trace = ask("timeline", function="abs")["traceEvents"]
        assert [event["name"] for event in trace if event["ph"] == "X"] == ["abs"] * 2


def test_pages_over_a_history_in_memory(tmp_path: Path) -> None:
    check_past("memory", tmp_path)


def test_pages_without_a_history_say_so(tmp_path: Path) -> None:
    with Cluster(n=1, profile_dir=tmp_path, store="none") as rc:
        done = rc.load_balanced_view().apply_async(abs, 1)
        assert done.get() == 1
        dashboard = rc.dashboard(0, browser=False)
        ask = asking(dashboard.url)
        assert ask("task", id=done.msg_ids[0])["status"] == "ended"
        with pytest.raises(urllib.error.HTTPError) as refused:
            ask("search")
        with refused.value as answer:
            reason = json.loads(answer.read())["error"]
        assert reason.startswith("this cluster keeps no hist")
    assert dashboard.is_closed  # with the client of the block


@pytest.mark.service
@needs_psycopg
def test_pages_over_a_history_in_postgresql_show_one_cluster(
    postgres_server: PostgresServer, tmp_path: Path
) -> None:
    with new_database(postgres_server) as url:
        with Cluster(n=1, profile_dir=tmp_path / "other", store=url) as other:
            assert other[:].apply_async(divmod, 1, 0).exception() is not None
        check_past(url, tmp_path / "own")


def test_the_command_goes_on_when_its_cluster_ends(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "parallelz.cli.ipclusterz", "dashboard", "--no-browser"]
    command += ["--port", "0", f"--profile-dir={tmp_path}"]
    refused = subprocess.run(command, capture_output=True, text=True, check=False)
    assert refused.returncode == 11
    assert "no cluster is running" in refused.stderr
    with Cluster(n=1, profile_dir=tmp_path) as rc:
        rc[:].apply_sync(abs, -1)
        with subprocess.Popen(
            command, stdout=subprocess.PIPE, text=True, **OWN_TERMINAL
        ) as process:
            assert process.stdout is not None
            (url,) = re.findall(r"http\S+", process.stdout.readline())
            ask = asking(url)
            assert len(ask("overview")["engines"]) == 1
            rc.shutdown(hub=True, block=True)
            seen = answer_when(lambda seen: "engines" not in seen, ask, "overview")
            assert "the cluster has ended" in seen["absence"]
            found = answer_when(bool, ask, "search", text="abs")
            assert [task["name"] for task in found] == ["abs"]
            press_ctrl_c(process)
            assert process.wait() == 0


def test_the_reason_for_the_end_of_a_cluster_stays(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("PERIOD_S", "RETRY_PERIOD_S"):
        monkeypatch.setattr(live_state, name, 0.0)
    with contextlib.closing(LiveState(WatchedCluster(tmp_path))) as watch:
        assert watch.state()["absence"] == "no cluster is running"
        with Cluster(n=1, profile_dir=tmp_path, store="none"):
            assert watch.connection() is not None
        reason = answer_when(bool, lambda name: watch.state()[name], "absence")
        assert reason.startswith("the cluster has ended: it was ")
        assert watch.state()["absence"] == reason


def test_without_its_packages_it_says_what_to_install(cluster_profile_dir: Path) -> None:
    (cluster_profile_dir / "parallelz.sqlite").touch()
    code = "import sys; sys.modules['uvicorn'] = None\n"
    code += "from parallelz.cli.ipclusterz import main; sys.exit(main())"
    command = [sys.executable, "-c", code, "dashboard", f"--profile-dir={cluster_profile_dir}"]
    done = subprocess.run(
        command, capture_output=True, text=True, check=False, env=os.environ | {"DISPLAY": ""}
    )
    assert done.returncode == 1
    assert "pip install starlette uvicorn" in done.stderr
