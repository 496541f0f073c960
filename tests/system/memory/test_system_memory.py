"""Limits, free memory and kills, from imitated files of both versions of cgroups."""

from __future__ import annotations

import pytest

from parallelz.system.memory.limits import OomCounter, available_bytes, usable_memory_bytes


@pytest.fixture
def imitate(tmp_path):
    def write(membership, files):
        for name, text in {"membership": membership, **files}.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(f"{text}\n")
        return tmp_path, tmp_path / "membership"

    return write


@pytest.mark.parametrize(("high", "most"), [(1000, "max"), ("max", 1000), (1000, 2000)])
@pytest.mark.linux(reason="it tests cgroups")
def test_version_2(imitate, high, most):
    files = {
        "job/memory.high": high,
        "job/memory.max": most,
        "job/memory.current": 900,
        "job/memory.stat": "anon 300\nfile 600\nshmem 100\ninactive_file 400\nactive_file 100",
        "job/memory.events": "oom 9\noom_kill 5\noom_group_kill 0",
        "job/step/memory.max": "max",
        "job/step/memory.events": "oom 0\noom_kill 2\noom_group_kill 0",
    }
    paths = imitate("0::/job/step", files)
    assert usable_memory_bytes(*paths) == 1000
    assert available_bytes(*paths) == 600
    assert OomCounter(*paths).read() == 2


@pytest.mark.linux(reason="it tests cgroups")
def test_version_1_in_a_container_that_sees_only_its_own_cgroup(imitate):
    files = {
        "memory/memory.limit_in_bytes": 1000,
        "memory/memory.usage_in_bytes": 900,
        "memory/memory.stat": "active_file 1\ntotal_inactive_file 400\ntotal_active_file 100",
        "memory/memory.oom_control": "oom_kill_disable 0\nunder_oom 0\noom_kill 3",
    }
    paths = imitate("4:memory:/docker/abc\n0::/", files)
    assert usable_memory_bytes(*paths) == 1000
    assert available_bytes(*paths) == 600
    assert OomCounter(*paths).read() == 3


def test_a_larger_cgroup_may_have_less_left(imitate):
    files = {
        "user/memory.max": 5000,
        "user/memory.current": 4900,
        "user/job/memory.max": 1000,
        "user/job/memory.current": 200,
    }
    assert available_bytes(*imitate("0::/user/job", files)) == 100
