"""The real OOM killer, in small cgroups. `test_throttles` has the decisions."""

from __future__ import annotations

import re

import pytest
from helpers_cgroup import run_limited
from helpers_variants import extended

pytestmark = pytest.mark.process

LIMIT_BYTES = 500 * 10**6
HEAD = '''
import os, subprocess, sys, time
from parallelz import Cluster, Pool
from parallelz.system.memory.limits import OomCounter

def fill(mb):
    """Hold the memory until the kernel has killed somebody."""
    data = b"x" * (mb * 10**6)
    while not OomCounter().read():
        time.sleep(0.02)
    time.sleep(0.3)
    return len(data) // 10**6

def fill_in_a_program(mb):
    code = f"from script import fill; fill({mb})"
    if subprocess.call(f"{sys.executable} -c '{code}' && true", shell=True):
        raise RuntimeError("the solver failed")
    return mb

def cluster():
    return Cluster(n=2, profile_dir="profile", store="none")

SIZES = [250] * 4
if __name__ == "__main__":
'''
MAP = """
    with cluster() as rc:
        assert rc.load_balanced_view(retries=1).map_sync(fill, SIZES) == SIZES
"""
WAYS = {
    "map": MAP,
    "program": MAP.replace("fill", "fill_in_a_program"),
    "executor": """
    with cluster() as rc:
        executor = rc.load_balanced_view(retries=1).executor
        assert [f.result() for f in [executor.submit(fill, mb) for mb in SIZES]] == SIZES
""",
    "pool": """
    with Pool(2) as pool:
        pool.view.retries = 1
        assert pool.map(fill, SIZES) == SIZES
""",
    "joblib": """
    import joblib
    with cluster() as rc:
        with joblib.parallel_config(backend="parallelz", view=rc.load_balanced_view(retries=1)):
            assert joblib.Parallel()(map(joblib.delayed(fill), SIZES)) == SIZES
""",
}


@pytest.fixture
def run(tmp_path):
    def run_script(body):
        script = tmp_path / "script.py"
        script.write_text(HEAD + body)
        done = run_limited(script, LIMIT_BYTES)
        assert done.returncode == 0, done.stderr
        return done

    return run_script


@pytest.mark.parametrize("way", ["map", "program", *extended("executor", "pool", "joblib")])
def test_one_retry_finishes_tasks_that_fit_only_alone(run, way):
    if way == "joblib":
        pytest.importorskip("joblib")
    shown = run(WAYS[way]).stderr
    (mb,) = re.findall(r'at most 1 task of \S*fill.* at once.*memory="(\d+)MB"', shown)
    assert 250 <= int(mb) <= 350


def test_the_program_survives_although_it_is_the_largest_and_errors_say_why(run):
    body = """
    with cluster() as rc:
        lv, mine = rc.load_balanced_view(), b"x" * 240_000_000
        print(lv.apply_async(fill, 400).exception())
        print(lv.apply_async(lambda: os.kill(os.getpid(), 9)).exception())
        print(*lv.apply_async(fill_in_a_program, 400).exception().traceback.split())
"""
    too_large, by_hand, program = run(body).stdout.splitlines()
    assert re.search(r"too large: it had reached [\d.]+ MB, and the limit .* 500 MB", too_large)
    assert "SIGKILL" in by_hand
    assert "ran out of memory" not in by_hand
    assert re.search(r"The kernel killed a program of this task.* 500 MB.*retries=1", program)


def test_what_the_program_has_just_loaded_is_not_handed_out(run):
    run("""
    def hold(mb):
        data = b"x" * (mb * 10**6)
        time.sleep(0.5)

    with cluster() as rc:
        lv = rc.load_balanced_view(memory="160MB")
        lv.map_sync(abs, range(2))
        mine = b"x" * 200_000_000
        lv.map_sync(hold, [150] * 3)
    assert OomCounter().read() == 0
""")
