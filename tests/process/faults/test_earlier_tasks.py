"""No task pays for the garbage, the frames or the leak of an earlier one."""

from __future__ import annotations

import os
import sys
import time

import pytest

from parallelz import Cluster
from parallelz.errors import EngineError
from parallelz.system.processes.process_memory import private_bytes

pytestmark = [
    pytest.mark.process,
    pytest.mark.linux(reason="engines read their size from /proc"),
    pytest.mark.filterwarnings("ignore:tasks wait"),
]

MB = 10**6


@pytest.fixture
def rc(tmp_path):
    with Cluster(n=1, profile_dir=tmp_path, store="none", memory_limit="250MB") as client:
        yield client


@pytest.fixture
def leak():
    def leak(mb, seconds=0):
        vars(sys).setdefault("leaked", []).append(b"x" * (mb * MB))
        time.sleep(seconds)
        return os.getpid()

    return leak


def test_cycles_and_frames_go(rc):
    def leave_cycle(mb):
        cycle = [b"x" * (mb * MB)]
        cycle.append(cycle)
        return private_bytes()

    def fail(_):
        rows = [None] * 2000 + [b"x" * (80 * MB)]  # beyond what the estimate looks at
        raise ValueError(len(rows))

    def hold(mb):
        data = b"x" * (mb * MB)
        time.sleep(1.2)
        return len(data)

    lv = rc.load_balanced_view()
    first = lv.apply_sync(private_bytes)
    assert max(lv.map_sync(leave_cycle, [70] * 5)) < first + 100 * MB
    assert max(lv.map_sync(leave_cycle, [2] * 300)) < first + 150 * MB
    errors = lv.map_sync(fail, range(4), return_exceptions=True)
    assert all("2001" in str(each) for each in errors)
    assert first + 70 * MB < lv.apply_sync(private_bytes) < first + 120 * MB
    assert lv.apply_sync(hold, 180) == 180 * MB
    assert lv.apply_sync(private_bytes) < first + 40 * MB
    assert rc.ids == [0]


def test_a_leaking_engine_is_replaced_between_tasks(rc, leak):
    rc[:].push({"table": [1]}, persist=True, block=True)
    with pytest.warns(UserWarning, match="tasks leak memory") as caught:
        pids = rc.load_balanced_view().map_sync(leak, [40] * 12)
    assert 3 <= max(map(pids.count, pids)) <= 5
    assert sum("leak" in str(each.message) for each in caught) == 1


def test_an_engine_with_an_actor_is_not_replaced_for_a_leak(rc, leak):
    with rc[0].actor(list) as actor:
        pids = [actor.apply_sync(lambda _: leak(45)) for _ in range(4)]
        assert pids == [actor.apply_sync(lambda _: os.getpid())] * 4


def test_an_engine_with_variables_stays_and_the_error_blames_what_it_held(rc, leak):
    rc[:].push({"table": [1]}, block=True)
    rc[:].push({"other": [2]}, persist=True, block=True)
    lv = rc.load_balanced_view()
    assert len(set(lv.map_sync(leak, [45] * 4))) == 1
    with pytest.raises(EngineError, match=r"already held \d+ MB before the task.*leak"):
        lv.apply_sync(leak, 80, 60)
