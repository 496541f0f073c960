"""dask and Ray on the hosts of engines, in programs as their users write them."""

from __future__ import annotations

import importlib.util
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from helpers_sidecars import check_all_have_ended, sidecars

from parallelz import Client

pytestmark = [pytest.mark.service, pytest.mark.process, pytest.mark.slow]

BEGIN = """
import json, os, sys, time
import parallelz
def tell(value):
    print("told", json.dumps(value), flush=True)
rc = parallelz.Client(profile_dir=sys.argv[1])
pids = rc[:].apply_sync(os.getpid)
"""

ARRAYS_AND_TABLES = """
client = rc.become_dask()
import dask.array as da
import dask.dataframe as dd
import joblib
import pandas as pd
tell(len(client.scheduler_info()["workers"]))
tell(round(float(da.random.random(100_000_000, chunks=10_000_000).mean().compute()), 3))
table = dd.from_pandas(pd.DataFrame({"key": [1, 2] * 50, "value": range(100)}), npartitions=4)
tell(table.groupby("key").value.mean().compute().sort_index().tolist())
with joblib.parallel_config("dask"):
    tell(joblib.Parallel()(joblib.delayed(lambda x: x * x)(x) for x in range(4)))
"""

SIDE_BY_SIDE = """
client = rc.become_dask(nthreads=1, memory_limit="1GB", scheduler_args={"dashboard": False})
def workers():
    return sorted(worker["name"] for worker in client.scheduler_info()["workers"].values())
def pid_after(pause_s):
    time.sleep(pause_s)
    return os.getpid()
futures = client.map(pid_after, [0.3] * 4, pure=False)
tell(rc[:].apply_sync(os.getpid) == pids)
tell(len(set(client.gather(futures)) - set(pids)))
tell(rc.become_dask() is client)
client.close()
client = rc.become_distributed()
tell(client.submit(pow, 2, 3).result())
rc.stop_dask(rc.ids[0])
tell(workers())
held = client.scatter(1)  # dask would not retire its last worker
rc.stop_distributed(rc.ids[1])
tell(client.status)
tell(rc[:].apply_sync(os.getpid) == pids)
client = rc.become_dask(rc.ids[1], nanny=True)
client.restart(timeout=120)  # the default is too short for a busy machine
tell(workers())
client.shutdown()
tell(rc.become_dask().submit(pow, 2, 4).result())
"""

ONE_LINE = """
client = parallelz.Client(profile_dir=sys.argv[1]).become_dask()
tell(client.submit(pow, 2, 3).result())
"""

WITHOUT_KEY = """
from distributed import Client
address = rc.become_dask().scheduler.address
try:
    Client(address.replace("tls", "tcp"), timeout=2)
except OSError:
    tell("refused")
"""

REMOTE_FUNCTIONS = """
os.environ["RAY_AUTH_TOKEN"] = "of another cluster of this user"
context = rc.become_ray(log_to_driver=False)
import ray
@ray.remote
def square(x):
    return x * x
tell(ray.get([square.remote(x) for x in range(4)]))
tell(ray.cluster_resources()["CPU"] >= 1)
tell(rc.become_ray() is context)
tell(rc[:].apply_sync(os.getpid) == pids)
rc.stop_ray()
tell(ray.is_initialized())
tell(os.environ.pop("RAY_AUTH_TOKEN"))
ray.is_initialized = lambda: True  # as after ray.init()
try:
    rc.become_ray()
except parallelz.ClusterError as error:
    tell(str(error))
"""


def need(library: str) -> None:
    if importlib.util.find_spec(library) is None:
        reason = f"{library} is not installed"
        if os.environ.get("PARALLELZ_REQUIRE_SERVICES"):
            pytest.fail(reason)
        pytest.skip(reason)


def told(program: str, profile_dir: Path, directory: Path) -> list[object]:
    """Run a program to its end, which closes nothing; return what it has told."""
    done = subprocess.run(
        [sys.executable, "-c", BEGIN + program, str(profile_dir)],
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=200,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    check_all_have_ended()
    lines = [line.partition(" ") for line in done.stdout.splitlines()]
    return [json.loads(value) for mark, _, value in lines if mark == "told"]


def test_dask_computes_with_arrays_tables_and_joblib(
    rc: Client, cluster_profile_dir: Path, tmp_path: Path
) -> None:
    need("distributed")
    found = told(ARRAYS_AND_TABLES, cluster_profile_dir, tmp_path)
    assert found == [2, 0.5, [49.0, 50.0], [0, 1, 4, 9]]


def test_dask_and_engines_are_there_side_by_side(
    rc: Client, cluster_profile_dir: Path, tmp_path: Path
) -> None:
    need("distributed")
    first, second = rc.ids
    found = told(SIDE_BY_SIDE, cluster_profile_dir, tmp_path)
    assert found == [True, 2, True, 8, [second], "closed", True, [second], 16]
    assert first != second


def test_dask_stays_although_nobody_keeps_the_client(
    rc: Client, cluster_profile_dir: Path, tmp_path: Path
) -> None:
    need("distributed")
    assert told(ONE_LINE, cluster_profile_dir, tmp_path) == [8]


def test_nobody_without_its_keys_can_use_dask(
    rc: Client, cluster_profile_dir: Path, tmp_path: Path
) -> None:
    need("distributed")
    assert told(WITHOUT_KEY, cluster_profile_dir, tmp_path) == ["refused"]


@pytest.mark.alone(reason="a node of Ray dies if its agents need 15 s to start")
def test_ray_runs_remote_functions(
    rc: Client, cluster_profile_dir: Path, tmp_path: Path
) -> None:
    need("ray")
    *found, error = told(REMOTE_FUNCTIONS, cluster_profile_dir, tmp_path)
    assert found[:-1] == [[0, 1, 4, 9], True, True, True, False]
    assert found[-1] == "of another cluster of this user"
    assert error == "this program uses another Ray already; call ray.shutdown() first"


@pytest.mark.parametrize(
    ("library", "call"), [("distributed", "become_dask"), ("ray", "become_ray")]
)
def test_a_missing_library_is_named(
    rc: Client, monkeypatch: pytest.MonkeyPatch, library: str, call: str
) -> None:
    monkeypatch.setitem(sys.modules, library, None)
    with pytest.raises(ImportError, match=f"missing: pip install {library}"):
        getattr(rc, call)()
    assert sidecars() == []
