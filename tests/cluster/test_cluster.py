"""Real clusters: started, used, changed, stopped, killed."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import signal
import subprocess
import sys
import threading
import time
import types
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
from helpers_processes import processes_of, survivors
from helpers_systems import OWN_TERMINAL, is_private, press_ctrl_c
from helpers_variants import extended

from parallelz import settings
from parallelz.client.client import Client
from parallelz.cluster import Cluster, ClusterRunning, NoCluster
from parallelz.engine.options import EngineOptions
from parallelz.errors import ClientClosed, ClusterError, RemoteError
from parallelz.system.processes.process_signals import SIGKILL

pytestmark = pytest.mark.process

TIMEOUT_S = 30


@pytest.fixture
def profile_dir(tmp_path: Path) -> Iterator[Path]:
    directory = tmp_path / "p"
    yield directory
    if (directory / "security").exists():
        assert list((directory / "security").iterdir()) == []


@pytest.fixture
def cluster(profile_dir: Path) -> Iterator[Cluster]:
    cluster = Cluster(1, profile_dir=profile_dir, store="none")
    yield cluster
    cluster.stop_cluster_sync()


def test_a_cluster_in_a_with_statement_is_ready_and_leaves_nothing(profile_dir: Path) -> None:
    with Cluster(2, profile_dir=profile_dir) as rc:
        assert len(rc) == 2
        assert rc[:].apply_sync(os.getppid) != [os.getpid()] * 2
        assert processes_of(profile_dir)
    assert processes_of(profile_dir) == []


@pytest.mark.extended
def test_a_cluster_ends_when_its_block_fails(profile_dir: Path) -> None:
    with (
        pytest.raises(ZeroDivisionError),
        Cluster(1, profile_dir=profile_dir, store="none") as rc,
    ):
        assert len(rc) // 0
    assert processes_of(profile_dir) == []


@pytest.mark.filterwarnings("ignore:the cluster waits for")  # on a busy machine
def test_a_cluster_waits_for_its_tasks_at_the_end_of_its_block(profile_dir: Path) -> None:
    async def main() -> None:
        async with Cluster(1, profile_dir=profile_dir, store="none") as rc:
            awaited = rc.load_balanced_view().map_async(time.sleep, [0.05] * 10)
        assert awaited.get() == [None] * 10

    with Cluster(1, profile_dir=profile_dir, store="none") as rc:
        result = rc.load_balanced_view().map_async(time.sleep, [0.05] * 10)
    assert result.get() == [None] * 10
    asyncio.run(main())


def test_a_block_that_fails_does_not_wait_for_its_tasks(profile_dir: Path) -> None:
    with (
        contextlib.suppress(ZeroDivisionError),
        Cluster(1, profile_dir=profile_dir, store="none") as rc,
    ):
        result = rc.load_balanced_view().map_async(time.sleep, [0, 1000], chunksize=1)
        assert next(iter(result)) is None
        raise ZeroDivisionError
    end = "the cluster of this client was stopped before all results had arrived"
    assert repr(result) == f"<AsyncMapResult(sleep): {end}, 1 of 2 done>"
    assert result[0] is None
    for ask in (result.get, lambda: result[1]):
        with pytest.raises(ClientClosed, match=end):
            ask()


@pytest.mark.filterwarnings("ignore:tasks wait", "ignore:there are no engines")
@pytest.mark.filterwarnings("ignore:the cluster waits for")
def test_a_cluster_does_not_wait_for_tasks_that_cannot_run(cluster: Cluster) -> None:
    with contextlib.ExitStack() as block:
        rc = block.enter_context(cluster)
        cluster.stop_engines_sync()
        rc.load_balanced_view().apply_async(abs, 1)
        with pytest.warns(UserWarning, match="stops before 1 task of this program"):
            block.close()


@pytest.mark.filterwarnings("ignore:no engine has", "ignore:the cluster waits for")
def test_a_cluster_does_not_wait_for_tasks_that_none_of_its_engines_can_run(
    cluster: Cluster,
) -> None:
    with contextlib.ExitStack() as block:
        view = block.enter_context(cluster).load_balanced_view()
        slow = view.apply_async(time.sleep, 0.7)
        view.with_flags(labels=["gqu"]).apply_async(abs, 1)
        with pytest.warns(UserWarning, match="stops before 1 task .* no engine has the label"):
            block.close()
    assert slow.get() is None


def test_a_block_that_exits_warns_of_unfinished_tasks(cluster: Cluster) -> None:
    block = contextlib.ExitStack()
    rc = block.enter_context(cluster)
    rc.load_balanced_view().apply_async(time.sleep, 1000)
    with pytest.warns(UserWarning, match="stops before 1 task of this program"):
        block.__exit__(SystemExit, SystemExit(), None)


def test_stopping_a_cluster_warns_of_unfinished_tasks(cluster: Cluster) -> None:
    rc = cluster.start_and_connect_sync()
    rc.load_balanced_view().map_async(time.sleep, [1000] * 3, chunksize=1)
    with pytest.warns(UserWarning, match="stops before 3 tasks of this program"):
        cluster.stop_cluster_sync()
    rc.close()


@pytest.mark.parametrize("is_same", [True, False])
def test_a_client_knows_that_its_own_process_has_stopped_the_cluster(
    cluster: Cluster, profile_dir: Path, is_same: bool
) -> None:
    with cluster.start_and_connect_sync() as rc:
        stopped = cluster if is_same else Cluster.from_file(profile_dir=profile_dir)
        stopped.stop_cluster_sync()
        with pytest.raises(
            ClusterError, match=r"^this cluster was stopped by stop_cluster\(\)"
        ):
            rc.queue_status()


BLOCK = """
with Cluster(1, profile_dir=sys.argv[1]) as rc:
    rc.load_balanced_view().map_async(work, range(10), chunksize=1)
"""
AWAITED_BLOCK = """
async def main():
    async with Cluster(1, profile_dir=sys.argv[1]) as rc:
        rc.load_balanced_view().map_async(work, range(10), chunksize=1)
asyncio.run(main())
"""
END_OF_SCRIPT = """
def main():  # its client is dropped before the end
    rc = Cluster(1, profile_dir=sys.argv[1]).start_and_connect_sync()
    rc.load_balanced_view().map_async(work, range(10), chunksize=1)
main()
"""


def script(text: str, duration_s: float, profile_dir: Path) -> subprocess.Popen[str]:
    """Start a program whose tasks create one file each, after some time."""
    begin = f"""
import asyncio, sys, time
from pathlib import Path
from parallelz import Cluster
from parallelz.client import last_tasks
last_tasks.NOTICE_S = {0.1 if duration_s > TIMEOUT_S else TIMEOUT_S}
def work(number):
    time.sleep({duration_s})
    Path({str(profile_dir)!r}, f"out{{number}}").touch()
"""
    command = [sys.executable, "-c", begin + text, str(profile_dir)]
    return subprocess.Popen(command, stderr=subprocess.PIPE, text=True, **OWN_TERMINAL)


def test_a_script_that_ends_waits_for_its_tasks(profile_dir: Path) -> None:
    with script(END_OF_SCRIPT, 0.05, profile_dir) as process:
        _, errors = process.communicate(timeout=TIMEOUT_S)
    assert (process.returncode, errors) == (0, "")
    assert len(list(profile_dir.glob("out*"))) == 10


@pytest.mark.parametrize("text", [BLOCK, *extended(AWAITED_BLOCK), END_OF_SCRIPT])
def test_an_interrupt_ends_the_wait_for_tasks(profile_dir: Path, text: str) -> None:
    with script(text, 1000, profile_dir) as process:
        assert process.stderr is not None
        assert "waits for 10 unfinished tasks" in process.stderr.readline()
        press_ctrl_c(process)
        process.communicate(timeout=TIMEOUT_S)
    assert processes_of(profile_dir) == []


def test_it_works_the_same_when_awaited(profile_dir: Path) -> None:
    async def main() -> None:
        async with Cluster(1, profile_dir=profile_dir, store="none") as rc:
            assert len(rc) == 1
        cluster = Cluster(1, profile_dir=profile_dir, store="none")
        assert await cluster.start_cluster() is cluster
        await cluster.stop_cluster()

    asyncio.run(main())
    assert processes_of(profile_dir) == []


def test_secrets_are_for_their_owner_only(cluster: Cluster, profile_dir: Path) -> None:
    cluster.start_controller_sync()
    security = profile_dir / "security"
    assert is_private(security)
    assert set(map(is_private, security.iterdir())) == {True}


def test_a_cluster_shows_its_state(cluster: Cluster, profile_dir: Path) -> None:
    assert (
        repr(cluster) == f"<Cluster(cluster_id='', {settings.profile_argument(profile_dir)})>"
    )
    cluster.start_cluster_sync()
    assert repr(cluster).endswith("controller=<running>, engine_sets=['1'])>")
    shown = re.sub(' style="[^"]*"', "", cluster._repr_html_())
    assert "<td>engine set 1</td><td>running</td><td>1</td><td>local</td>" in shown
    other = Cluster.from_file(profile_dir=profile_dir)
    controller = other.controller
    cluster.stop_cluster_sync()
    assert controller is not None
    assert controller.wait(TIMEOUT_S)
    broken = settings.cluster_file(profile_dir, "")
    broken.write_text("not a cluster file")
    assert "controller=<after>" in repr(other)
    assert re.search("controller</td><td[^>]*>ended</td>", other._repr_html_())
    broken.unlink()


def test_a_profile_is_shown_by_its_name() -> None:
    assert repr(Cluster(profile="mpi")) == "<Cluster(cluster_id='', profile='mpi')>"


@pytest.mark.extended
def test_a_second_cluster_of_a_profile_gets_an_id_of_its_own(profile_dir: Path) -> None:
    with Cluster(1, profile_dir=profile_dir, store="none") as first:
        second = Cluster(1, profile_dir=profile_dir, store="none")
        with second as other:
            assert second.cluster_id == "2"
            assert first[0].apply_sync(os.getpid) != other[0].apply_sync(os.getpid)


def test_a_cell_that_runs_again_tells_of_the_cluster_that_goes_on(
    profile_dir: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def start() -> str:
        Cluster(1, profile_dir=profile_dir, store="none").start_cluster_sync()
        return capsys.readouterr().err

    assert start() == ""
    assert start() == "", "a script knows what it does"
    monkeypatch.setattr(sys, "ps1", ">>> ", raising=False)
    first, *lines = start().splitlines()
    assert first == "Starting another cluster, with the id '3'."
    assert [line.partition(";")[0] for line in lines] == [
        "The default cluster keeps running with 1 engine",
        "Cluster '2' keeps running with 1 engine",
    ]
    for line in lines:
        eval(line.partition("stop it with ")[2])
    first, third = start().splitlines()
    assert first.startswith("Starting a second cluster")
    assert "Cluster '3' keeps running with 1 engine" in third
    for cluster_id in ("", "3"):
        Cluster.from_file(profile_dir=profile_dir, cluster_id=cluster_id).stop_cluster_sync()
    assert processes_of(profile_dir) == []


def test_an_id_that_was_asked_for_is_not_changed(cluster: Cluster, profile_dir: Path) -> None:
    cluster.start_controller_sync()
    with pytest.raises(ClusterRunning, match="is already running"):
        Cluster(profile_dir=profile_dir, cluster_id="").start_controller_sync()


def test_engines_come_and_go_by_sets(cluster: Cluster) -> None:
    with cluster.start_and_connect_sync() as rc:
        assert cluster.start_engines_sync(2) == "2"
        cluster.wait_for_engines_sync(rc, 3)
        cluster.stop_engines_sync("1")
        assert list(cluster.engine_sets) == ["2"]
        with pytest.raises(ClusterError, match="no engine set '1'; there is: 2"):
            cluster.stop_engines_sync("1")


def test_stopping_engines_takes_no_longer_than_the_client_needs_to_learn_of_it(
    cluster: Cluster,
) -> None:
    with cluster as rc:
        assert cluster.controller is not None
        pid = cluster.controller.pid
        psutil.Process(pid).suspend()  # it learns of the end some time after the end
        go_on = threading.Timer(0.5, psutil.Process(pid).resume)
        cluster.engine_sets["1"].on_stop(go_on.start)
        start_s = time.monotonic()
        cluster.stop_engines_sync()
        assert time.monotonic() - start_s < cluster.engine_timeout / 2
        assert rc.ids == []
        go_on.join()


def test_a_wait_for_engines_ends_although_its_time_is_over_already(cluster: Cluster) -> None:
    with cluster.start_and_connect_sync() as client:
        cluster.engine_timeout = 0.0
        with pytest.raises(TimeoutError, match="2 engines not ready in 0 seconds"):
            cluster.wait_for_engines_sync(client, 2)


@pytest.mark.extended
def test_restarted_engines_are_others(cluster: Cluster) -> None:
    with cluster.start_and_connect_sync() as rc:
        before = rc.ids
        cluster.restart_engines_sync()
        rc.wait_for_engines(1, timeout=10)
        assert cluster.engine_sets["1"].state == "running"
        cluster.stop_cluster_sync()
        assert before == [0]


def test_a_cluster_is_taken_up_again(cluster: Cluster, profile_dir: Path) -> None:
    with cluster.start_and_connect_sync():
        other = Cluster.from_file(profile_dir=profile_dir)
        assert repr(other) == repr(cluster)
        assert other.to_dict() == cluster.to_dict()
        with other.connect_client_sync() as rc:
            assert len(rc) == 1
            assert other.start_engines_sync(1) == "2"
    other.stop_cluster_sync()
    assert processes_of(profile_dir) == []
    with pytest.raises(NoCluster):
        Cluster.from_file(profile_dir=profile_dir)


def test_engines_keep_their_options_when_another_process_restarts_them(
    profile_dir: Path,
) -> None:
    cluster = Cluster(1, profile_dir=profile_dir, store="none", labels="gpu", restart=True)
    cluster.start_cluster_sync()
    cluster.start_engines_sync(1, labels=[], memory_limit="1GB")
    other = Cluster.from_file(profile_dir=profile_dir)
    other.restart_engines_sync()
    options = {set_id: engines.options for set_id, engines in other.engine_sets.items()}
    assert options == {
        "1": EngineOptions(labels=("gpu",), restart=True),
        "2": EngineOptions(memory_limit=1_000_000_000, restart=True),
    }
    cluster.stop_cluster_sync()
    assert processes_of(profile_dir) == []


def test_options_that_make_no_sense_are_refused_at_once(profile_dir: Path) -> None:
    with pytest.raises(ClusterError, match="is not a size of memory"):
        Cluster(1, profile_dir=profile_dir, memory_limit="much")


def test_engines_that_others_added_are_stopped_too(cluster: Cluster, profile_dir: Path) -> None:
    cluster.start_cluster_sync()
    Cluster.from_file(profile_dir=profile_dir).start_engines_sync(1)
    cluster.stop_cluster_sync()
    assert processes_of(profile_dir) == []


def test_a_controller_that_cannot_start_says_why(profile_dir: Path) -> None:
    cluster = Cluster(1, profile_dir=profile_dir, controller_ip="192.0.2.1")
    with pytest.raises(ClusterError, match=r"cannot listen on '192\.0\.2\.1': "):
        cluster.start_and_connect_sync()
    assert processes_of(profile_dir) == []


def test_no_engines_are_no_cluster(profile_dir: Path) -> None:
    with pytest.raises(ClusterError, match="n: must be a whole number, 1 or more"):
        Cluster(profile_dir=profile_dir).start_cluster_sync(0)
    assert not profile_dir.exists()


@pytest.mark.filterwarnings("ignore:there are no engines")
@pytest.mark.posix(reason="it runs a Bourne shell")
def test_each_way_to_wait_for_engines_tells_why_their_launcher_failed(
    profile_dir: Path, tmp_path: Path
) -> None:
    mpiexec = tmp_path / "mpiexec"
    explanation = "seq 1 30"  # Open MPI explains for this long what a slot is
    mpiexec.write_text(
        f"#!/bin/sh\necho 'there are not enough slots' >&2; {explanation} >&2; exit 1\n"
    )
    mpiexec.chmod(0o700)
    options = {"mpiexec": str(mpiexec)}
    cluster = Cluster(4, engines="mpi", launcher_options=options, profile_dir=profile_dir)
    with pytest.raises(ClusterError, match="not enough slots"):
        cluster.start_and_connect_sync()
    cluster.start_cluster_sync()
    try:
        with cluster.connect_client_sync() as rc:
            with pytest.raises(ClusterError, match="not enough slots"):
                rc.wait_for_engines(4)
            task = rc.load_balanced_view().apply_async(abs, 1)
            assert task.wait_for_send(TIMEOUT_S)
            assert "there are no engines. MPI program 1" in rc.why(task)
            assert "not enough slots" in rc.why(task)
    finally:
        cluster.stop_cluster_sync()


def test_stopping_twice_does_nothing(cluster: Cluster) -> None:
    cluster.start_controller_sync()
    cluster.stop_cluster_sync()
    cluster.stop_cluster_sync()


OWNER = """
import sys
import threading
import time
import types
from parallelz.cluster import Cluster
cluster = Cluster(2, profile_dir=sys.argv[1])
client = cluster.start_and_connect_sync()
print("ready", flush=True)
sys.stdin.readline()
"""


@pytest.mark.parametrize("how", ["exit", "SIGKILL", *extended("SIGINT", "SIGTERM")])
def test_a_cluster_ends_with_its_owner(profile_dir: Path, how: str) -> None:
    with subprocess.Popen(
        [sys.executable, "-c", OWNER, str(profile_dir)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        **OWN_TERMINAL,
    ) as owner:
        assert owner.stdout is not None
        assert owner.stdout.readline().splitlines() == [b"ready"]
        started = [each for each in processes_of(profile_dir) if each.pid != owner.pid]
        assert started
        if how == "exit":
            owner.communicate(b"\n")
        elif how == "SIGINT":
            press_ctrl_c(owner)
        elif how == "SIGTERM":
            owner.terminate()
        else:
            owner.kill()
    assert survivors(started, 10) == []


def test_what_is_not_to_end_with_us_does_not(profile_dir: Path) -> None:
    code = OWNER.replace("(2, ", "(1, shutdown_atexit=False, ")
    subprocess.run(
        [sys.executable, "-c", code, str(profile_dir)], input=b"\n", check=True, timeout=30
    )
    cluster = Cluster.from_file(profile_dir=profile_dir)
    with cluster.connect_client_sync() as rc:
        assert len(rc) == 1
    cluster.stop_cluster_sync()
    assert processes_of(profile_dir) == []


def test_a_killed_controller_leaves_its_id_to_the_next(profile_dir: Path) -> None:
    cluster = Cluster(1, profile_dir=profile_dir, cluster_id="", store="none")
    cluster.start_cluster_sync()
    assert cluster.controller is not None
    psutil.Process(cluster.controller.pid).kill()
    cluster.stop_cluster_sync()
    assert not settings.cluster_file(profile_dir, "").exists()
    with Cluster(1, profile_dir=profile_dir, cluster_id="", store="none") as rc:
        assert len(rc) == 1


# -- single engines ----------------------------------------------------------------------------


def test_one_engine_is_stopped_and_the_others_go_on(profile_dir: Path) -> None:
    cluster = Cluster(2, profile_dir=profile_dir, store="none")
    with cluster as rc:
        cluster.stop_engine_sync(0)
        assert rc.ids == [1]
        assert rc[1].apply_sync(lambda: 7) == 7
        with pytest.raises(IndexError, match="No such engine: 0"):
            cluster.stop_engine_sync(0)


def test_one_engine_is_replaced_by_another(profile_dir: Path) -> None:
    cluster = Cluster(2, profile_dir=profile_dir, store="none")
    with cluster as rc:
        pids = rc[:].apply_sync(os.getpid)
        new_id = cluster.restart_engine_sync(1)
        assert rc.ids == [0, new_id]
        new_pids = rc[:].apply_sync(os.getpid)
        assert new_pids[0] == pids[0]
        assert new_pids[1] != pids[1]
        assert cluster.engine_set.state == "running"


def test_one_engine_gets_a_signal(profile_dir: Path, tmp_path: Path) -> None:
    mark = tmp_path / "started"

    def work(path: str) -> None:
        import pathlib
        import time

        pathlib.Path(path).touch()
        time.sleep(60)

    cluster = Cluster(1, profile_dir=profile_dir, store="none")
    with cluster as rc:
        running = rc[0].apply_async(work, str(mark))
        assert rc.connection.wait(mark.exists, TIMEOUT_S)
        cluster.signal_engine_sync(signal.SIGINT, 0)
        with pytest.raises(RemoteError, match="KeyboardInterrupt"):
            running.get(TIMEOUT_S)
        cluster.signal_engine_sync(SIGKILL, 0)
        assert rc.connection.wait(lambda: 0 not in rc.ids, TIMEOUT_S)


def test_single_engines_can_be_awaited(profile_dir: Path) -> None:
    async def main() -> None:
        cluster = Cluster(1, profile_dir=profile_dir, store="none")
        async with cluster:
            new_id = await cluster.restart_engine(0)
            await cluster.signal_engine(signal.SIGINT, new_id)
            await cluster.stop_engine(new_id)

    asyncio.run(main())


# -- configuration ----------------------------------------------------------------------------


def test_a_cluster_is_as_its_profile_says_unless_told_otherwise(profile_dir: Path) -> None:
    profile_dir.mkdir()
    text = "c.Cluster.n = 3\nc.History.store = 'none'\nc.Engine.labels = ['blue']\n"
    (profile_dir / "ipclusterz_config.py").write_text(text)
    assert Cluster(profile_dir=profile_dir).n == 3
    assert Cluster(1, profile_dir=profile_dir).n == 1
    assert Cluster(profile_dir=profile_dir, load_profile=False).n is None
    assert Cluster(profile_dir=profile_dir, config={"Cluster": {"n": 2}}).n == 2
    with Cluster(1, profile_dir=profile_dir):
        assert not (profile_dir / "parallelz.sqlite").exists()
        added = Cluster.from_file(profile_dir=profile_dir)
        set_id = added.start_engines_sync(1, labels=["red"])
        assert added.engine_sets["1"].options.labels == ("blue",)
        assert added.engine_sets[set_id].options.labels == ("red",)


def test_a_configuration_that_does_not_exist_is_refused(profile_dir: Path) -> None:
    with pytest.raises(ClusterError, match=r"Slurm\.quue: .*did you mean queue"):
        Cluster(profile_dir=profile_dir, config={"Slurm": {"quue": "x"}})


def test_threads_that_gevent_has_replaced_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the first wait would never end."""
    patched: set[str] = set()
    monkey = types.SimpleNamespace(is_module_patched=patched.__contains__)
    monkeypatch.setitem(sys.modules, "gevent.monkey", monkey)
    Cluster(n=1)
    patched.add("threading")
    for start in (Cluster, Client):
        with pytest.raises(ClusterError, match=r"patch_all\(thread=False\)"):
            start()
