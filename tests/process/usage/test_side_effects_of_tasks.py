"""What tasks do as programs do: fork, log, display and draw."""

from __future__ import annotations

import atexit
import logging
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from multiprocessing.shared_memory import SharedMemory
from pathlib import Path

import psutil
import pytest
from helpers_controllers import wait_for
from helpers_warnings import wait_until_warned

from parallelz import AsyncResult, Client, Cluster, interactive
from parallelz.system.machine.cores import usable_core_count
from parallelz.system.memory.shared_blocks import ARE_TRACKED
from parallelz.system.python.internals import set_tracked

pytestmark = pytest.mark.process

TIMEOUT_S = 60


# -- processes that a task forks ----------------------------------------------------------


@interactive
def status_of(leave: Callable[[], object]) -> object:
    """Return the exit status of a forked child that leaves the task's function in a way."""
    import os

    child = os.fork()
    if child:
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    return leave()


@pytest.mark.posix(reason="it forks")
def test_forked_children_that_leave_their_task_end_as_programs(rc: Client) -> None:
    def fail() -> None:
        raise ValueError("in the child")

    def interrupt() -> None:
        raise KeyboardInterrupt

    def end_at_exit() -> None:
        atexit.register(os._exit, 9)

    def wait_to_be_ended() -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(TIMEOUT_S)

    expected: dict[Callable[[], object], int] = {
        lambda: "a value": 0,
        fail: 1,
        lambda: sys.exit(3): 3,
        lambda: sys.exit("a message"): 1,
        interrupt: -signal.SIGINT,
        end_at_exit: 9,
        wait_to_be_ended: -signal.SIGTERM,
    }
    found = [rc[0].apply_async(status_of, leave).get(TIMEOUT_S) for leave in expected]
    assert found == list(expected.values())


@pytest.mark.posix(reason="it forks")
def test_forked_child_leaves_the_other_items_of_a_map_to_its_parent(rc: Client) -> None:
    def work(number: int) -> object:
        print("item", number)
        return status_of(lambda: None)

    result = rc[0].map_async(work, range(3))
    assert result.get(TIMEOUT_S) == [0, 0, 0]
    assert "".join(result.stdout) == "item 0\nitem 1\nitem 2\n"


# -- tasks that wait for tasks ------------------------------------------------------------


def test_tasks_that_wait_for_tasks_lend_them_their_engine(
    rc: Client, cluster_profile_dir: Path
) -> None:
    profile_dir = str(cluster_profile_dir)

    def count_down(number: int) -> int:
        import parallelz

        print("number", number)
        if not number:
            return 0
        with parallelz.Client(profile_dir=profile_dir) as client:
            before = client.load_balanced_view().apply_async(count_down, number - 1)
            return 1 + before.get()

    result = rc.load_balanced_view().map_async(count_down, [3] * 4, chunksize=1)
    assert result.get(TIMEOUT_S) == [3] * 4
    assert result.stdout == ["number 3\n"] * 4  # and nothing of those that ran meanwhile


def test_engines_that_wait_for_each_other_go_on(rc: Client, cluster_profile_dir: Path) -> None:
    profile_dir = str(cluster_profile_dir)

    def ask_other(number: int) -> int:
        import parallelz

        with parallelz.Client(profile_dir=profile_dir) as client:
            return client[1 - number].apply_async(abs, -number).get()

    results = [rc[number].apply_async(ask_other, number) for number in range(2)]
    assert [result.get(TIMEOUT_S) for result in results] == [0, 1]


def test_tasks_that_wait_for_each_other_in_coroutines_are_told_of(tmp_path: Path) -> None:
    def wait(number: int) -> int:
        import asyncio

        import parallelz

        async def get() -> int:
            with parallelz.Client(profile_dir=profile_dir) as client:
                result = client.load_balanced_view().apply_async(abs, number)
                return int(await result)

        return asyncio.run(get())

    profile_dir = str(tmp_path)
    with Cluster(n=1, profile_dir=tmp_path, store="none") as rc:
        result = rc[0].apply_async(wait, 1)
        wait_until_warned(result, "nothing moves")
        rc.cluster.start_engines_sync(1)
        assert result.get(TIMEOUT_S) == 1


# -- pools --------------------------------------------------------------------------------

POOL = """
import multiprocessing
import own_pooled
offset = 0
def start(number):
    global offset
    offset = number
def add(x):
    return own_pooled.add(x, offset)
with multiprocessing.get_context("spawn").Pool(1, start, (10,)) as pool:
    found = pool.map(add, range(3))
"""


@pytest.mark.usefixtures("rc")
def test_tasks_use_the_queues_and_dictionaries_of_a_manager(cluster_profile_dir: Path) -> None:
    program = """
import multiprocessing, sys
from parallelz import Client

def note(queue, number):
    queue.put(number)
    seen[number] = True

with multiprocessing.Manager() as manager, Client(profile_dir=sys.argv[1]) as rc:
    queue, seen = manager.Queue(), manager.dict()
    rc.load_balanced_view().map_sync(note, [queue] * 3, range(3))
    print(sorted(queue.get() for _ in range(3)), sorted(seen.keys()))
"""
    command = [sys.executable, "-c", program, str(cluster_profile_dir)]
    output = subprocess.check_output(command, text=True, timeout=TIMEOUT_S)
    assert output == "[0, 1, 2] [0, 1, 2]\n"


def test_spawned_processes_know_the_functions_of_the_engine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "own_pooled.py").write_text("def add(x, y): return x + y")
    monkeypatch.syspath_prepend(tmp_path)
    # A cluster of its own: what multiprocessing starts besides ends with the engine.
    with Cluster(n=1, profile_dir=tmp_path, store="none") as rc:
        rc[0].execute(POOL).get(TIMEOUT_S)
        assert rc[0]["found"] == [10, 11, 12]


# -- cores and memory ---------------------------------------------------------------------


def test_engines_share_the_cores(rc: Client) -> None:
    def threads() -> str:
        return os.environ["OMP_NUM_THREADS"]

    share = str(max(usable_core_count() // 2, 1))
    assert rc[:].apply_sync(threads) == [share, share]


@pytest.mark.linux(reason="it tests the allocator of glibc")
def test_memory_that_a_task_has_freed_is_given_back(rc: Client) -> None:
    def used_mib() -> int:
        return psutil.Process().memory_info().rss >> 20

    def work() -> list[bytes]:
        parts = [bytes(200_000) for _ in range(1000)]  # 200 MB, and what is between them stays
        return [part[:500] for part in parts]

    before = rc[0].apply_sync(used_mib)
    rc[0].apply_sync(work)
    deadline_s = time.monotonic() + TIMEOUT_S
    while rc[0].apply_sync(used_mib) >= before + 50:  # freed between tasks, but not each time
        assert time.monotonic() < deadline_s


# -- logging ------------------------------------------------------------------------------


def test_tasks_log_as_scripts_do(rc: Client) -> None:
    def work() -> None:
        logger = logging.getLogger("solver")
        logger.info("step 1")
        logger.warning("no convergence")

    result = rc[0].apply_async(work)
    result.get(TIMEOUT_S)
    assert result.stderr == "no convergence\n"
    rc[0].execute("import logging; logging.basicConfig(level=logging.INFO)", block=True)
    result = rc[0].apply_async(work)
    result.get(TIMEOUT_S)
    assert result.stderr == "INFO:solver:step 1\nWARNING:solver:no convergence\n"


# -- displays and figures -----------------------------------------------------------------


def _count_pictures(result: AsyncResult[object]) -> int:
    result.get(TIMEOUT_S)
    return sum("image/png" in output["data"] for output in result.outputs)


def test_functions_display_on_engines_that_have_run_no_cell(rc: Client) -> None:
    def show() -> None:
        from IPython.display import HTML, display

        display(HTML("<b>bold</b>"))

    result = rc[1].apply_async(show)
    result.get(TIMEOUT_S)
    assert result.outputs[0]["data"]["text/html"] == "<b>bold</b>"
    assert result.stdout == ""


def test_figures_of_tasks_are_pictures_whether_shown_or_left_open(rc: Client) -> None:
    def draw(is_shown: bool) -> None:
        import matplotlib.pyplot as plt

        plt.figure(figsize=(1, 1))
        plt.plot([1, 2])
        if is_shown:
            plt.show()

    assert _count_pictures(rc[0].apply_async(draw, True)) == 1
    assert _count_pictures(rc[0].apply_async(draw, False)) == 1
    cell = "%matplotlib inline\nimport matplotlib.pyplot as plt\nplt.plot([1, 2]);"
    assert _count_pictures(rc[0].execute(cell)) == 1


def test_error_of_a_script_that_a_cell_runs_is_shown(rc: Client, tmp_path: Path) -> None:
    script = tmp_path / "script.py"
    script.write_text("1 / 0")
    result = rc[0].execute(f"%run {script}")
    result.get(TIMEOUT_S)
    assert "ZeroDivisionError" in result.stderr


# -- shared memory ------------------------------------------------------------------------


def test_only_the_shared_memory_that_a_task_has_created_goes_with_its_engine(
    tmp_path: Path,
) -> None:
    def attach(name: str) -> str:
        SharedMemory(name).close()
        return SharedMemory(create=True, size=8).name

    def is_gone(name: str) -> bool:
        try:
            found = SharedMemory(name)
        except FileNotFoundError:
            return True
        found.close()
        if ARE_TRACKED:
            set_tracked(found, is_tracked=False)
        return False

    block = SharedMemory(create=True, size=8)
    with Cluster(n=1, profile_dir=tmp_path) as rc:
        left = rc[0].apply_sync(attach, block.name)
    wait_for(lambda: is_gone(left))  # Python's resource tracker outlives the engine
    SharedMemory(block.name).close()
    block.close()
    block.unlink()
