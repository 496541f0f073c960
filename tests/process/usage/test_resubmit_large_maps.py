"""`resubmit` of a map that has brought more data than the history keeps."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.process, pytest.mark.slow]

SCRIPT = """
import parallelz, lab

lab.HISTORY.append(bytes(3_000_000))
lab.RATE = 2
cluster = parallelz.Cluster(n=1)
with cluster as rc, parallelz.using(rc):
    assert parallelz.map(lab.scaled, [1], progress=False) == [2]
    changed = rc.history[-1]
    table = bytes(900_000)
    items = [(table, bytes([k]) * 900_000) for k in (0, 1)] * 12
    assert parallelz.map(len, items, progress=False) == [2] * 24
    shared = rc.history[-1]
    lab.RATE = 3
    assert rc.resubmit([changed, shared]).get() == [2, 2]
    with cluster.connect_client_sync() as other:
        try:
            other.resubmit(changed)
        except parallelz.NotRecorded as error:
            print(error)
"""


def test_its_own_client_can_resubmit_it_and_others_learn_the_cause(tmp_path):
    (tmp_path / "lab.py").write_text("HISTORY, RATE = [], 1\ndef scaled(x): return RATE * x")
    (tmp_path / "main.py").write_text(SCRIPT)
    printed = subprocess.check_output([sys.executable, "main.py"], cwd=tmp_path, text=True)
    assert "changed in its modules, even if no task reads it" in printed
