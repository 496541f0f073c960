"""Engines as a backend of joblib."""

from __future__ import annotations

import contextlib
import decimal
import multiprocessing
import os
import stat
import subprocess
import sys
import threading
import time
import types
import weakref
from collections.abc import Iterator
from concurrent.futures import CancelledError
from pathlib import Path

import joblib
import numpy as np
import pytest

import parallelz
from parallelz import Client, LoadBalancedView, RemoteError, SerializationError
from parallelz.client.executors.joblib_backend import ParallelzBackend

pytestmark = pytest.mark.process

TIMEOUT_S = 10.0


@pytest.fixture(autouse=True)
def _backend(lv: LoadBalancedView) -> Iterator[None]:
    lv.register_joblib_backend()
    with joblib.parallel_config(backend="parallelz"):
        yield


def test_jobs_run_on_engines_and_come_back_in_order(rc: Client) -> None:
    pids = rc[:].apply_sync(os.getpid)
    found = joblib.Parallel()(joblib.delayed(lambda x: (x, os.getpid()))(x) for x in range(100))
    assert [x for x, _ in found] == list(range(100))
    assert {pid for _, pid in found} <= set(pids)


def test_jobs_that_share_a_random_generator_cause_a_warning() -> None:
    rng = np.random.default_rng(0)
    settings = types.SimpleNamespace(rng=np.random.default_rng(0), size=3)
    for job in (
        joblib.delayed(rng.normal)(),
        joblib.delayed(lambda s: s.rng.random())(settings),
    ):
        with pytest.warns(UserWarning, match="same random generator"):
            joblib.Parallel()([job] * 2)
    assert joblib.Parallel()([joblib.delayed(lambda s: s.size)(settings)] * 2) == [3, 3]


def test_inner_max_num_threads_limits_the_threads_of_jobs():
    threadpoolctl = pytest.importorskip("threadpoolctl")

    def threads(array):
        return {pool["num_threads"] for pool in threadpoolctl.threadpool_info()}

    for count in (2, 1):
        with joblib.parallel_config(backend="parallelz", inner_max_num_threads=count):
            found = joblib.Parallel()(joblib.delayed(threads)(np.ones(1)) for _ in range(2))
        assert found == [{count}] * 2


def test_all_engines_are_the_usual_number_of_jobs() -> None:
    assert joblib.effective_n_jobs() == 2
    assert joblib.effective_n_jobs(-1) == 2
    assert joblib.effective_n_jobs(1) == 1
    assert joblib.effective_n_jobs(64) == 2


@pytest.mark.parametrize("n_jobs", [None, -1, -2, 2])
def test_jobs_do_not_run_in_the_program_if_only_one_engine_is_there(rc, n_jobs) -> None:
    with joblib.parallel_config(backend="parallelz", view=rc.load_balanced_view(rc.ids[:1])):
        pids = joblib.Parallel(n_jobs=n_jobs)([joblib.delayed(os.getpid)()])
    assert pids == [rc[rc.ids[0]].apply_sync(os.getpid)]


def test_what_a_job_raises_is_raised_and_the_backend_can_be_used_again() -> None:
    def fail_at_seven(x: int) -> int:
        if x == 7:
            raise ValueError(f"bad {x}")
        return x

    with pytest.raises(ValueError, match="bad 7") as caught:
        joblib.Parallel()(joblib.delayed(fail_at_seven)(x) for x in range(1000))
    assert isinstance(caught.value, RemoteError)
    assert joblib.Parallel()(joblib.delayed(fail_at_seven)(x) for x in range(3)) == [0, 1, 2]


@pytest.mark.parametrize("count", [0, 50])
def test_an_item_that_cannot_be_pickled_raises_wherever_it_is(count: int) -> None:
    items = [*range(count), threading.Lock(), *range(count)]
    with pytest.raises(SerializationError, match="lock"):
        joblib.Parallel(timeout=20)(joblib.delayed(id)(x) for x in items)
    assert joblib.Parallel()(joblib.delayed(abs)(x) for x in range(3)) == [0, 1, 2]


def test_a_reused_parallel_returns_nothing_of_a_call_that_has_failed() -> None:
    parallel = joblib.Parallel(n_jobs=2)
    with pytest.raises(SerializationError, match="lock"):
        parallel(joblib.delayed(abs)(x) for x in [threading.Lock(), *range(1000, 1080)])
    assert parallel(joblib.delayed(abs)(x) for x in range(3)) == [0, 1, 2]


def test_a_time_out_is_kept(rc: Client) -> None:
    def wait() -> None:
        threading.Event().wait(60)

    with pytest.raises(multiprocessing.TimeoutError):
        joblib.Parallel(timeout=0.2)([joblib.delayed(wait)()])
    rc.interrupt()
    assert joblib.Parallel()([joblib.delayed(abs)(-1)]) == [1]


def test_results_can_be_had_as_they_come(tmp_path: Path) -> None:
    def wait_for(path: str) -> str:
        while path and not os.path.exists(path):
            threading.Event().wait(0.01)
        return path

    late = str(tmp_path / "go")
    jobs = [joblib.delayed(wait_for)(path) for path in (late, "")]
    found = joblib.Parallel(return_as="generator_unordered", batch_size=1)(jobs)
    assert next(found) == ""
    Path(late).touch()
    assert list(found) == [late]


def test_a_parallel_inside_a_job_runs_where_the_job_does() -> None:
    def outer(x: int) -> list[int]:
        import joblib

        return list(joblib.Parallel(n_jobs=2)(joblib.delayed(pow)(x, y) for y in range(3)))

    found = joblib.Parallel()(joblib.delayed(outer)(x) for x in range(3))
    assert found == [[1, 0, 0], [1, 1, 1], [1, 2, 4]]


@pytest.fixture
def found(
    cluster_profile_dir: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[None]:
    """Let joblib look for the cluster, as there is no client, and ``Client()`` find it."""
    monkeypatch.setattr("parallelz.client.client._clients", weakref.WeakValueDictionary())
    (tmp_path / "profile_default").symlink_to(cluster_profile_dir)
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    parallelz.register_joblib_backend("found")
    with joblib.parallel_config(backend="found"):
        yield


def open_sockets() -> set[str]:
    found = set()
    for name in os.listdir("/dev/fd"):
        with contextlib.suppress(OSError):  # it was closed meanwhile
            status = os.fstat(int(name))
            if stat.S_ISSOCK(status.st_mode):
                found.add(f"{name}:{status.st_ino}")
    return found


@contextlib.contextmanager
def nothing_stays() -> Iterator[None]:
    """Check that the block leaves no socket open and no thread behind."""
    sockets, threads = open_sockets(), set(threading.enumerate())
    yield
    assert set(threading.enumerate()) <= threads
    deadline_s = time.monotonic() + TIMEOUT_S
    while not open_sockets() <= sockets:  # libzmq closes them in a thread of its own
        assert time.monotonic() < deadline_s
        threading.Event().wait(0.01)


@pytest.mark.usefixtures("found")
@pytest.mark.posix(reason="it creates symbolic links")
def test_without_a_view_the_cluster_is_found_for_as_long_as_it_is_used() -> None:
    with nothing_stays():
        assert joblib.effective_n_jobs() == 2
    with nothing_stays():
        parallel = joblib.Parallel()
        assert parallel(joblib.delayed(abs)(x) for x in (-1, -2)) == [1, 2]
    with nothing_stays():
        assert parallel(joblib.delayed(abs)(x) for x in (-1, -2)) == [1, 2]
        assert joblib.Parallel(n_jobs=1)([joblib.delayed(abs)(-1)]) == [1]
    with nothing_stays(), joblib.Parallel(backend="found", n_jobs=-1) as parallel:
        ids = [parallel([joblib.delayed(os.getpid)()]) for _ in range(2)]
        assert [os.getpid()] not in ids


@pytest.mark.usefixtures("found")
@pytest.mark.posix(reason="it creates symbolic links")
def test_what_ends_early_leaves_no_client() -> None:
    with nothing_stays(), pytest.raises(ZeroDivisionError):
        joblib.Parallel()(joblib.delayed(divmod)(1, x) for x in (1, 0))
    with nothing_stays(), pytest.raises(ValueError, match="n_jobs == 0"):
        joblib.Parallel(n_jobs=0)([joblib.delayed(abs)(-1)])


@pytest.mark.usefixtures("found")
@pytest.mark.posix(reason="it creates symbolic links")
def test_two_at_a_time_have_a_client_each() -> None:
    with nothing_stays():
        arrays = joblib.Parallel(return_as="generator")(
            joblib.delayed(np.ones)(200_000) for _ in range(4)
        )
        first = next(arrays)
        assert joblib.Parallel()(joblib.delayed(abs)(x) for x in (-1, -2)) == [1, 2]
        later = list(arrays)
        assert sum(each.sum() for each in (first, *later)) == 800_000  # also without a client
        del first, later, arrays


@pytest.mark.parametrize("first", ["joblib", "parallelz"])
def test_joblib_knows_the_backend_whichever_is_imported_first(first: str) -> None:
    second = {"joblib": "parallelz", "parallelz": "joblib"}[first]
    program = f"""
import importlib.util, sys
import {first}
assert importlib.util.find_spec("joblib")  # as libraries look whether it is installed
assert ("joblib" in sys.modules) == ({first!r} == "joblib")
import {second}, joblib, inspect
assert "Parallel" in inspect.getsource(joblib)
with joblib.parallel_config(backend="parallelz") as config:
    print(type(config["backend"]).__name__)
"""
    run = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert run.stdout == "ParallelzBackend\n", run.stderr


@pytest.mark.posix(reason="it creates symbolic links")
def test_the_newest_client_is_used_and_a_job_may_name_the_backend(rc: Client) -> None:
    def outer(x: int) -> list[object]:
        import joblib

        jobs = joblib.Parallel(n_jobs=2, backend="parallelz")
        return [os.getpid(), *jobs(joblib.delayed(os.getpid)() for _ in range(x))]

    parallelz.register_joblib_backend()
    pids = rc[:].apply_sync(os.getpid)
    run = joblib.Parallel(backend="parallelz")
    for found in [*run(joblib.delayed(outer)(2) for _ in range(3)), rc[0].apply_sync(outer, 1)]:
        assert set(found) <= set(pids)
        assert len(set(found)) == 1


def test_scikit_learn_works_on_engines_as_at_home(rc: Client) -> None:
    datasets = pytest.importorskip("sklearn.datasets")
    from sklearn.ensemble import RandomForestClassifier
    from sklearn.model_selection import GridSearchCV, cross_val_score
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import StandardScaler
    from sklearn.svm import LinearSVC

    data, kinds = datasets.make_classification(3000, 60, random_state=0)  # 1.4 MB
    model = make_pipeline(StandardScaler(), LinearSVC(random_state=0))
    grid = {"linearsvc__C": [1e-4, 1e-2]}
    forest = RandomForestClassifier(6, max_depth=4, random_state=0, n_jobs=-1)

    def results() -> list[object]:
        search = GridSearchCV(model, grid, cv=3, n_jobs=-1).fit(data, kinds)
        return [
            search.best_params_,
            search.cv_results_["mean_test_score"].tolist(),
            cross_val_score(model, data, kinds, cv=3, n_jobs=-1).tolist(),
            # Threads add up the trees in any order, which changes the last digits.
            forest.fit(data, kinds).predict_proba(data).round(9).tolist(),
        ]

    before = len(rc.history)
    with joblib.parallel_backend("parallelz"):
        on_engines = results()
    assert len(rc.history) > before
    with joblib.parallel_backend("sequential"):
        assert results() == on_engines


def test_warnings_of_jobs_appear_once_per_parallel(capsys: pytest.CaptureFixture[str]) -> None:
    def warn(x: int) -> int:
        import warnings

        with warnings.catch_warnings():
            warnings.simplefilter("always")
            warnings.warn("did not converge", stacklevel=1)
        return x

    for _ in range(2):
        jobs = [joblib.delayed(warn)(x) for x in range(3)]
        assert joblib.Parallel(batch_size=1)(jobs) == [0, 1, 2]
        shown = capsys.readouterr().err
        assert shown.count("UserWarning: did not converge") == 1
        assert "2 more tasks" in shown


def test_a_batch_is_cancelled_that_comes_when_all_are_given_up(lv: LoadBalancedView) -> None:
    backend = ParallelzBackend(lv)
    backend.abort_everything()
    late = backend.submit(lambda: time.sleep(TIMEOUT_S))
    with pytest.raises(CancelledError):
        late.result(TIMEOUT_S / 2)
    backend.start_call()
    assert backend.submit(lambda: 1).result(TIMEOUT_S) == 1


def test_all_jobs_have_the_settings_of_the_program() -> None:
    with decimal.localcontext(prec=50):
        jobs = (joblib.delayed(lambda: decimal.getcontext().prec)() for _ in range(50))
        assert set(joblib.Parallel()(jobs)) == {50}


def test_jobs_write_to_the_file_of_an_array(tmp_path: Path) -> None:
    squares = np.memmap(tmp_path / "squares", "i8", "w+", shape=(5,))

    def write(number: int, squares: np.ndarray) -> None:
        squares[number] = number**2

    joblib.Parallel()(joblib.delayed(write)(number, squares) for number in range(5))
    assert squares.tolist() == [0, 1, 4, 9, 16]
