"""Engines as ranks of an MPI program, under a real MPI."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import time
import warnings
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import pytest
from helpers_ipython import running_shell
from helpers_launchers import TIMEOUT_S, LauncherSuite, wait_until

from parallelz import (
    AlreadyDisplayedError,
    AsyncResult,
    Cluster,
    ClusterError,
    ClusterWarning,
    CompositeError,
    CorrectnessWarning,
    EngineError,
    NoEnginesRegistered,
)
from parallelz.client.magics import cell_watch
from parallelz.client.results import cancelling, failed_ranks

pytestmark = pytest.mark.service

OPTIONS = {"engines": "mpi", "launcher_options": {"args": ["--oversubscribe"]}}


@pytest.fixture(autouse=True)
def _mpi(monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("mpi4py", reason="mpi4py is not installed")
    if shutil.which("mpiexec") is None:
        if os.environ.get("PARALLELZ_REQUIRE_SERVICES"):
            pytest.fail("there is no mpiexec: install openmpi-bin")
        pytest.skip("there is no mpiexec")
    monkeypatch.setenv("OMPI_ALLOW_RUN_AS_ROOT", "1")
    monkeypatch.setenv("OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", "1")
    monkeypatch.setattr(cancelling, "RANKS_READY_S", TIMEOUT_S)  # the machine may be busy


class TestMPI(LauncherSuite):
    options: ClassVar[dict[str, Any]] = OPTIONS
    dies_together = True


def test_one_communicator_spans_the_engines(tmp_path: Path) -> None:
    def ranks() -> tuple[int, int, int]:
        from mpi4py import MPI

        world = MPI.COMM_WORLD
        return world.Get_rank(), world.Get_size(), world.allreduce(world.Get_rank())

    with Cluster(n=3, profile_dir=tmp_path, **OPTIONS) as rc:  # type: ignore[arg-type]
        assert sorted(rc[:].apply_sync(ranks)) == [(0, 3, 3), (1, 3, 3), (2, 3, 3)]
    logs = sorted(path.name for path in (tmp_path / "log" / "engines-1").glob("*.log"))
    assert logs == [f"ipenginez-rank-{rank}.log" for rank in range(3)]


@pytest.mark.filterwarnings("ignore:tasks wait")
def test_a_rank_that_raises_is_reported_and_cancel_replaces_the_others(tmp_path: Path) -> None:
    def count(bad_rank, value):
        from mpi4py import MPI

        if MPI.COMM_WORLD.rank == bad_rank:
            raise ValueError("the mesh is bad")
        return MPI.COMM_WORLD.allreduce(value)

    with Cluster(n=2, profile_dir=tmp_path, **OPTIONS) as rc:
        with pytest.raises(CompositeError) as raised:
            rc[:].apply_sync(count, 1, 100)
        assert [str(error.args[0]) for error in raised.value.exceptions] == ["the mesh is bad"]
        rc.cancel(grace=0.5)
        assert rc[:].apply_async(count, None, 1).get(TIMEOUT_S) == [2, 2]
        assert rc.ids == [2, 3]

        failed = rc[:].apply_async(count, 0, 100)
        with pytest.raises(CompositeError):
            failed.get()
        assert failed.cancel(grace=0.1)
        assert rc[:].apply_async(count, None, 1).get(TIMEOUT_S) == [2, 2]


def test_ranks_that_obey_cancel_stay_with_a_warning_and_clear_keeps_their_rank(
    tmp_path: Path,
) -> None:
    def sleep(directory):
        Path(directory, f"began-{os.getpid()}").touch()
        time.sleep(600)

    with Cluster(n=2, profile_dir=tmp_path, **OPTIONS) as rc:
        rc[:].push({"mesh": 5}, block=True)
        sleeping = rc[:].apply_async(sleep, str(tmp_path))
        wait_until(rc, lambda: len(list(tmp_path.glob("began-*"))) == 2)
        rc[:].apply_async(abs, 1).cancel()  # it has not started, so it gets no warning
        with pytest.warns(CorrectnessWarning, match="may receive an old message"):
            rc.cancel(grace=TIMEOUT_S)
        assert sleeping.cancelled()
        assert rc[:]["mesh"] == [5, 5]
        rc.clear(block=True)
        assert rc[:]["MPI.COMM_WORLD.allreduce(mpi_rank + mpi_size)"] == [5, 5]


@pytest.mark.filterwarnings("ignore:tasks wait")
def test_cancel_warns_if_the_ranks_stay_busy_and_returns_if_none_will_come(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Cluster(n=2, profile_dir=tmp_path, restart=False, **OPTIONS) as rc:
        stuck = rc[:].execute("assert mpi_rank; MPI.COMM_WORLD.barrier()", block=False)
        with pytest.raises(CompositeError):
            stuck.get()
        with monkeypatch.context() as patch:
            patch.setattr(cancelling, "RANKS_READY_S", 0.1)
            with pytest.warns(ClusterWarning, match=r"not ready .* wait_for_engines\(2\)"):
                rc.cancel(grace=TIMEOUT_S)
        rc.cancel(grace=0.1)
        assert rc.ids == []


def test_ranks_started_by_hand_join_a_cluster(tmp_path: Path) -> None:
    with Cluster(n=1, profile_dir=tmp_path) as rc:
        command = ["mpiexec", "--oversubscribe", "-n", "2", sys.executable, "-m"]
        command += ["parallelz.cli.ipenginez", "--mpi=mpi4py", f"--profile-dir={tmp_path}"]
        with subprocess.Popen(command) as mpiexec:
            rc.wait_for_engines(3, timeout=TIMEOUT_S)
            assert rc[:].apply_sync(lambda: 1) == [1, 1, 1]
            rc[1:].shutdown()
            assert mpiexec.wait(TIMEOUT_S) == 0


def test_ranks_that_are_not_to_be_replaced_end_with_the_reason(tmp_path: Path) -> None:
    with Cluster(n=2, profile_dir=tmp_path, restart=False, **OPTIONS) as rc:  # type: ignore[arg-type]
        assert isinstance(rc.cluster, Cluster)
        rc[0].apply_async(os.abort)
        ranks = rc.cluster.engine_sets["1"]
        assert ranks.wait(TIMEOUT_S)
        assert "MPI program 1 ended with exit code 134" in ranks.explain_end()


def test_ranks_that_wait_for_each_other_are_gone_after_a_restart(tmp_path: Path) -> None:
    def wait_for_rank_0(directory: str) -> None:
        from pathlib import Path

        from mpi4py import MPI

        Path(directory, f"rank-{MPI.COMM_WORLD.rank}").touch()
        if MPI.COMM_WORLD.rank:
            MPI.COMM_WORLD.barrier()

    with Cluster(n=2, profile_dir=tmp_path / "p", **OPTIONS) as rc:  # type: ignore[arg-type]
        assert isinstance(rc.cluster, Cluster)
        rc[:].apply_async(wait_for_rank_0, str(tmp_path))
        wait_until(rc, lambda: len(list(tmp_path.glob("rank-*"))) == 2)
        rc.cluster.restart_engines_sync()
        rc.wait_for_engines(2, timeout=TIMEOUT_S)
        assert rc.ids == [2, 3]
        assert rc[:].apply_sync(abs, -1) == [1, 1]


def test_what_mpiexec_says_is_in_the_error(tmp_path: Path) -> None:
    cluster = Cluster(
        n=2,
        profile_dir=tmp_path,
        engines="mpi",
        launcher_options={"args": ["--no-such-option"]},
        engine_timeout=TIMEOUT_S,
    )
    with pytest.raises(ClusterError, match="MPI program 1 ended with exit code"), cluster:
        pass


def test_a_module_that_is_no_mpi_is_told_of(tmp_path: Path) -> None:
    options = {"args": ["--oversubscribe"], "mpi": "no_such_mpi"}
    cluster = Cluster(n=2, profile_dir=tmp_path, engines="mpi", launcher_options=options)
    with pytest.raises(ClusterError, match="--mpi=no_such_mpi cannot be imported"), cluster:
        pass


def test_engines_are_in_the_order_of_ranks_also_after_a_restart(tmp_path: Path) -> None:
    last_rank_first = "import time; time.sleep(0.5 * (mpi_size - 1 - mpi_rank))"
    with Cluster(n=3, profile_dir=tmp_path, startup_code=last_rank_first, **OPTIONS) as rc:
        assert rc.ids == rc[:]["MPI.COMM_WORLD.rank"] == [0, 1, 2]
        assert rc.direct_view("all")["mpi_rank"] == [0, 1, 2]
        rc.cluster.restart_engines_sync()
        wait_until(rc, lambda: rc.ids == [3, 4, 5])
        assert rc[:]["MPI.COMM_WORLD.rank"] == [0, 1, 2]


@pytest.mark.filterwarnings("ignore:tasks wait")
def test_a_cell_ends_after_a_failed_rank_and_its_advice_works(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cell = "assert mpi_rank, 'the mesh is bad'\nMPI.COMM_WORLD.barrier()"
    with running_shell() as shell, Cluster(n=2, profile_dir=tmp_path, **OPTIONS) as rc:
        shell.user_ns["world"], before = rc, rc[:]
        with pytest.raises(AlreadyDisplayedError):
            shell.run_cell_magic("px", "", cell)
        shown = capsys.readouterr().err
        assert "AssertionError: the mesh is bad" in shown
        assert "still running on engine 1." in shown
        assert "call world.cancel()." in shown
        rc.cancel(grace=0.1)
        wait_until(rc, lambda: rc.ids == [2, 3])
        present = r"The present ids are 2 \(rank 0\), 3 \(rank 1\)"
        with pytest.raises(IndexError, match=present):
            rc[0]
        with pytest.raises(EngineError, match=present):
            before.apply_sync(abs, 1)
        with pytest.raises(CompositeError) as raised:
            shell.run_cell_magic("px", "--no-stream", cell)
        assert "the mesh is bad" in str(raised.value)
        rc.cancel(grace=0.1)
        assert rc.wait(timeout=TIMEOUT_S)


def test_the_last_words_of_a_rank_are_in_its_error_and_outlast_restarts(tmp_path: Path) -> None:
    def solve(how: str) -> None:
        import ctypes
        import os

        from mpi4py import MPI

        print("giving up, by", how)
        os.write(2, b"the matrix is singular\n")
        if how == "crash":
            ctypes.string_at(0)  # MPI prints a long backtrace
        elif how == "abort":
            MPI.COMM_WORLD.Abort(3)

    with Cluster(n=2, profile_dir=tmp_path, **OPTIONS) as rc:
        earlier = rc[1].apply_async(solve, "returning")
        earlier.get(TIMEOUT_S)
        assert earlier.stdout == "giving up, by returning\n"
        for how, ids_after in (("crash", [2, 3]), ("abort", [])):
            with pytest.raises(EngineError, match="It was MPI rank 1") as raised:
                rc[-1].apply_async(solve, how).get(TIMEOUT_S)
            assert f"stdout:\n    giving up, by {how}\n" in str(raised.value)
            assert "stderr:\n    the matrix is singular\n" in str(raised.value)
            wait_until(rc, lambda ids=ids_after: rc.ids == ids)
        files = (tmp_path / "log" / "engines-1").glob("*rank-1-*.stderr")
        assert ["singular" in each.read_text() for each in files] == [True, True]
        with pytest.raises(NoEnginesRegistered, match=r"rc\.cluster\.restart_engines_sync"):
            rc[:]
        rc.cluster.restart_engines_sync()
        wait_until(rc, lambda: rc.ids == [4, 5])


def test_a_command_replaces_ranks_that_have_ended(tmp_path: Path) -> None:
    with Cluster(n=2, profile_dir=tmp_path, **OPTIONS) as rc:
        rc[0].execute("MPI.COMM_WORLD.Abort(3)", block=False).exception(TIMEOUT_S)
        assert rc.cluster.engine_sets["1"].wait(TIMEOUT_S)
        wait_until(rc, lambda: not rc.ids)
        with pytest.raises(NoEnginesRegistered, match="ipclusterz engines --engines=mpi -n 2"):
            rc[:]
        command = [sys.executable, "-m", "parallelz.cli.ipclusterz", "engines", "--engines=mpi"]
        command += ["-n", "2", "--MPI.args=--oversubscribe", "--daemonize"]
        subprocess.run([*command, f"--profile-dir={tmp_path}"], check=True, timeout=TIMEOUT_S)
        wait_until(rc, lambda: rc.ids == [2, 3])


def test_the_wait_without_a_number_is_for_all_ranks(tmp_path: Path) -> None:
    code = "import os, time; time.sleep(int(os.environ.get('OMPI_COMM_WORLD_RANK', 0)))"
    with Cluster(n=2, profile_dir=tmp_path, startup_code=code, **OPTIONS) as rc:  # type: ignore[arg-type]
        rc.cluster.restart_engines_sync()  # type: ignore[attr-defined]
        rc.wait_for_engines(timeout=TIMEOUT_S)
        assert rc.ids == [2, 3]


def test_a_call_that_fails_on_some_ranks_warns_but_keeps_its_error(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_on(ranks):
        from mpi4py import MPI

        assert MPI.COMM_WORLD.rank not in ranks, "the mesh is bad"

    monkeypatch.setattr(failed_ranks, "RANKS_WAIT_S", TIMEOUT_S)  # the machine may be busy
    monkeypatch.setattr(cell_watch, "RANKS_WAIT_S", TIMEOUT_S)
    advice = "only some MPI ranks.* one call behind.*restart_engines_sync"
    with running_shell() as shell, Cluster(n=2, profile_dir=tmp_path, **OPTIONS) as rc:
        calls = [
            (CompositeError, partial(rc[:].apply_sync, fail_on, [0])),
            (AlreadyDisplayedError, partial(shell.run_cell_magic, "px", "", "assert mpi_rank")),
            (
                CompositeError,
                partial(shell.run_cell_magic, "px", "--no-stream", "1 / mpi_rank"),
            ),
        ]
        for error, call in calls:
            with pytest.warns(CorrectnessWarning, match=advice) as caught, pytest.raises(error):
                call()
            assert len(caught) == 1
            with warnings.catch_warnings(action="error"), pytest.raises(error):
                call()
            assert re.search(advice, capsys.readouterr().err)

        with warnings.catch_warnings(action="error"):
            rc[:].apply_sync(fail_on, [])
            with pytest.raises(CompositeError):
                rc[:].apply_sync(fail_on, [0, 1])
            assert rc[:].map_async(lambda x: 1 / x, [0, 1]).get(return_exceptions=True)[1] == 1
            assert "MPI ranks" not in capsys.readouterr().err
            assert rc[:].apply_async(fail_on, [0]).get(return_exceptions=True)[1] is None


def test_ctrl_c_on_ranks_warns_but_stays_a_keyboard_interrupt(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def press_ctrl_c_in(owner, method):
        def interrupted(*args, **kwargs):
            monkeypatch.setattr(owner, method, original)
            raise KeyboardInterrupt

        original = getattr(owner, method)
        monkeypatch.setattr(owner, method, interrupted)

    advice = "MPI ranks were interrupted.*restart_engines_sync"
    with running_shell() as shell, Cluster(n=2, profile_dir=tmp_path, **OPTIONS) as rc:
        press_ctrl_c_in(AsyncResult, "get")
        with pytest.warns(CorrectnessWarning, match=advice), pytest.raises(KeyboardInterrupt):
            rc[:].apply_sync(time.sleep, 600)

        with warnings.catch_warnings(action="error"):
            press_ctrl_c_in(AsyncResult, "get")
            with pytest.raises(KeyboardInterrupt):
                rc[:].apply_sync(time.sleep, 600)
            assert re.search(advice, capsys.readouterr().err)

            press_ctrl_c_in(cell_watch.CellWatch, "_follow")
            shell.run_cell_magic("px", "", "import time; time.sleep(600)")
            assert re.search(advice, capsys.readouterr().err)

            finished = rc[:].apply_async(abs, -1)
            assert finished.get(TIMEOUT_S) == [1, 1]
            finished.cancel_soon()
            assert "MPI ranks" not in capsys.readouterr().err
