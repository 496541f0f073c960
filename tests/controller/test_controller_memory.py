"""Memory goes back to the system after a wave of tasks, and not while it is needed."""

from __future__ import annotations

import gc
import platform
import subprocess
import sys
import weakref

import pytest

from parallelz.controller.memory import (
    RECEIVED_BYTES_MIN,
    WAVE_COUNT_MIN,
    MemoryReturn,
    give_back_memory,
)

GIVE_BACK = "parallelz.controller.memory.give_back_memory"


def test_memory_is_given_back_twice_after_a_wave(monkeypatch: pytest.MonkeyPatch) -> None:
    given: list[float] = []
    monkeypatch.setattr(GIVE_BACK, lambda: given.append(now_s))
    memory = MemoryReturn()
    for now_s, live_count in [(0.0, 0), (1.0, WAVE_COUNT_MIN), (2.0, 10), (2.5, 0)]:
        memory.update(live_count, 0, now_s)
    assert not given
    assert memory.next_deadline_s() == 3.0
    for now_s in (3.0, 4.0, 12.0, 13.0, 50.0):
        memory.update(0, 0, now_s)
    assert given == [3.0, 12.0]
    assert memory.next_deadline_s() is None


def test_few_tasks_are_no_wave() -> None:
    memory = MemoryReturn()
    for now_s in range(100):
        memory.update(1000 * (now_s % 2), 0, float(now_s))
    assert memory.next_deadline_s() is None


def test_memory_is_given_back_after_much_data_has_passed_and_not_while_it_does(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    given: list[float] = []
    monkeypatch.setattr(GIVE_BACK, lambda: given.append(now_s))
    memory = MemoryReturn()
    for tick in range(50):
        now_s = tick / 10
        memory.update(1, tick * RECEIVED_BYTES_MIN // 2, now_s)
    assert not given
    now_s = 6.0
    memory.update(0, tick * RECEIVED_BYTES_MIN // 2, now_s)
    assert given == [6.0]


def test_little_data_is_not_worth_a_look() -> None:
    memory = MemoryReturn()
    memory.update(1, RECEIVED_BYTES_MIN - 1, 0.0)
    assert memory.next_deadline_s() is None


MESSAGES_TWICE = """
import resource
from parallelz.controller.memory import reuse_memory

reuse_memory()
for _ in range(2):
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    [b"x" * size for size in [256 * 1024] * 32]
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="others have their own rules")
@pytest.mark.linux(reason="it tunes the allocator of glibc")
def test_later_messages_need_no_new_pages() -> None:
    assert int(subprocess.check_output([sys.executable, "-c", MESSAGES_TWICE])) < 100  # of 2048


WITHOUT_FILES = """
import resource, sys
from parallelz.controller.memory import give_back_memory
from parallelz.engine.isolation.memory import FreedMemory

sys.modules.pop("ctypes", None)
limits = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
give_back_memory()
freed = FreedMemory()
freed.note_task()
freed.tick(0.0)
assert "ctypes" not in sys.modules
resource.setrlimit(resource.RLIMIT_NOFILE, limits)
give_back_memory()
assert "ctypes" in sys.modules or sys.platform != "linux"  # which alone has malloc_trim
"""


@pytest.mark.posix(reason="it uses the module resource")
def test_giving_back_waits_until_a_file_can_be_opened() -> None:
    ended = subprocess.run(
        [sys.executable, "-c", WITHOUT_FILES], capture_output=True, text=True, check=False
    )
    assert ended.returncode == 0, ended.stderr


GARBAGE_BELOW_A_LIVE_BLOCK = """
import gc, psutil
from parallelz.controller.memory import give_back_memory

gc.disable()
blocks = [b"x" * size for size in [64 * 1024] * 1024]
live = blocks[::64] + blocks[-1:]  # so `free` cannot simply shorten the heap
blocks.append(blocks)
del blocks
before = psutil.Process().memory_info().rss
give_back_memory()
print(before - psutil.Process().memory_info().rss)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="others have their own rules")
@pytest.mark.linux(reason="it measures the allocator of glibc")
def test_the_system_gets_back_what_garbage_has_held() -> None:
    returned = int(subprocess.check_output([sys.executable, "-c", GARBAGE_BELOW_A_LIVE_BLOCK]))
    assert returned > 48 * 2**20  # of 63 MiB


def test_giving_back_frees_reference_cycles_on_every_system() -> None:
    class Node:
        pass

    node = Node()
    node.itself = node
    reference = weakref.ref(node)
    gc.collect()  # an old object, which a passing collection leaves alone
    del node
    give_back_memory()
    assert reference() is None
