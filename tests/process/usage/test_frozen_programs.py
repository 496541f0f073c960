"""A frozen program has no Python to start: `sys.executable` would run the program again."""

import multiprocessing
import subprocess
import sys

import pytest

import parallelz

pytestmark = pytest.mark.process


def test_workers_that_are_no_forks_are_refused(monkeypatch):
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    with pytest.raises(parallelz.ClusterError, match="this program is frozen"):
        parallelz.map(abs, [-1], context=multiprocessing.get_context("spawn"))


@pytest.mark.linux(reason="only Linux forks")
def test_forks_work():
    script = "import sys, parallelz; sys.frozen = True; assert parallelz.map(abs, [-1]) == [1]"
    subprocess.run([sys.executable, "-c", script], check=True, timeout=120)
