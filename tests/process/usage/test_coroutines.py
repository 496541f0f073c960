"""Functions with ``async def`` are tasks like any other."""

import asyncio
import os
import random
import subprocess
import sys
import time
import uuid
from functools import partial
from pathlib import Path

import pytest

import parallelz
from parallelz import Client, RemoteError, TaskTimeout

pytestmark = pytest.mark.process

TIMEOUT_S = 30


def program(source, **names):
    """Run code as a script would; return its variables."""
    names |= {"__name__": "__main__", "asyncio": asyncio, "Path": Path, "uuid": uuid}
    exec(compile(source, "script.py", "exec", dont_inherit=True), names)
    return names


async def half(number):
    await asyncio.sleep(0)
    if number % 2:
        raise ValueError(f"{number} is odd")
    return number // 2


async def hang(folder, name):
    try:
        Path(folder, f"started-{name}").touch()
        await asyncio.gather(asyncio.sleep(600))
    finally:
        await asyncio.sleep(0)
        Path(folder, f"cleaned-{name}").touch()


def wait_for(path):
    end_s = time.monotonic() + TIMEOUT_S
    while not path.exists():
        assert time.monotonic() < end_s
        time.sleep(0.01)


MAPS = {
    "balanced": lambda rc, *args: rc.load_balanced_view().map_sync(*args),
    "chunks": lambda rc, *args: rc.load_balanced_view().map_sync(*args, chunksize=7),
    "seeded": lambda rc, *args: rc.load_balanced_view().map_sync(*args, seed=1),
    "lazy": lambda rc, *args: list(rc.load_balanced_view().imap(*args)),
    "direct": lambda rc, *args: rc[:].map_sync(*args),
    "executor": lambda rc, *args: list(rc.executor().map(*args)),
}


@pytest.mark.parametrize("name", MAPS)
@pytest.mark.parametrize("function", [half, lambda x: half(x)], ids=["itself", "lambda"])
def test_each_map_awaits_its_items(rc, name, function):
    assert MAPS[name](rc, function, range(0, 400, 2)) == [*range(200)]


def test_each_call_awaits_its_function(rc, lv):
    assert lv.apply_sync(half, lv.apply_async(half, 8)) == 2
    assert rc[:].apply_sync(partial(half, 4)) == [2, 2]
    assert lv.apply_sync(parallelz.require("os")(half), 4) == 2
    with rc.pool() as pool:
        assert (pool.apply(half, [2]), pool.starmap(half, [[2], [4]], 2)) == (1, [1, 2])


def test_a_function_may_return_coroutines_for_some_items(lv):
    found = lv.map_sync(lambda x: half(2 * x) if x % 50 == 49 else x, range(500))
    assert found == [*range(500)]


def test_the_items_of_a_chunk_wait_together(lv):
    async def count_waiting(_):
        count = len(asyncio.all_tasks())
        await asyncio.sleep(0)
        return count

    assert lv.map_sync(count_waiting, range(5), chunksize=5) == [5] * 5


def test_an_error_costs_its_item_and_shows_only_the_users_code(lv):
    found = lv.map_sync(half, [2, 3, 4], chunksize=3, return_exceptions=True)
    assert (found[0], found[2]) == (1, 2)
    assert isinstance(found[1], ValueError)
    assert "in half" in found[1].traceback
    assert "asyncio" not in found[1].traceback


def test_an_error_ends_the_other_items_of_its_chunk(lv, tmp_path):
    def item(name):
        return hang(tmp_path, name) if name else half(1)

    with pytest.raises(RemoteError, match="1 is odd"):
        lv.map_sync(item, ["", "other"], chunksize=2)
    assert (tmp_path / "cleaned-other").exists()


def test_an_engine_keeps_its_loop_and_lets_other_tasks_run_their_own(rc):
    async def loop_id():
        return id(asyncio.get_running_loop())

    first = rc[0].apply_sync(loop_id)
    assert rc[0].apply_sync(lambda: asyncio.run(half(2))) == 1
    assert rc[0].apply_sync(loop_id) == first


@pytest.mark.parametrize("chunksize", [1, 3])
def test_a_seed_gives_the_numbers_of_an_ordinary_function(lv, chunksize):
    async def draw(_):
        first = random.random()
        await asyncio.sleep(0)
        return first, random.random(), parallelz.rng().random()

    expected = lv.map_sync(
        lambda _: (random.random(), random.random(), parallelz.rng().random()), range(9), seed=1
    )
    assert lv.map_sync(draw, range(9), seed=1, chunksize=chunksize) == expected


def test_the_cache_knows_the_files_of_each_item(lv, tmp_path):
    source = """
async def read(name):
    await asyncio.sleep(0)
    return await asyncio.to_thread(Path(name + ".txt").read_text), uuid.uuid4()
"""
    read, names = program(source)["read"], [str(tmp_path / name) for name in "ab"]
    for name in names:
        Path(f"{name}.txt").write_text("old")
    run = partial(lv.map_sync, read, names, cache=tmp_path / "cache")
    before = run()
    assert run() == before
    (tmp_path / "b.txt").write_text("newer")
    after = run()
    assert (after[0], after[1][0]) == (before[0], "newer")


def test_cancelling_lets_each_item_clean_up(rc, tmp_path):
    view = rc.load_balanced_view(targets=[0])
    pid = view.apply_sync(os.getpid)
    result = view.map_async(hang, [tmp_path] * 2, "ab", chunksize=2)
    wait_for(tmp_path / "started-b")
    result.cancel()
    assert result.wait(TIMEOUT_S)
    assert {each.name for each in tmp_path.glob("cleaned-*")} == {"cleaned-a", "cleaned-b"}
    assert (view.apply_sync(half, 2), view.apply_sync(os.getpid)) == (1, pid)


def test_max_runtime_ends_a_coroutine_that_never_waits(rc):
    async def spin():
        while True:
            time.sleep(0.01)

    async def parent():
        await asyncio.gather(spin(), asyncio.sleep(0))

    pid = rc[0].apply_sync(os.getpid)
    with pytest.raises(TaskTimeout):
        rc.load_balanced_view(targets=[0], max_runtime=0.2).apply_sync(parent)
    assert (rc[0].apply_sync(half, 2), rc[0].apply_sync(os.getpid)) == (1, pid)


def test_a_coroutine_can_lend_its_engine_to_another(rc):
    async def outer(origin):
        with Client(origin) as inner:
            return inner.load_balanced_view(targets=[0]).apply_sync(half, 4)

    assert rc[0].apply_async(outer, rc.connection.origin).get(TIMEOUT_S) == 2


def test_an_executor_awaits_an_initializer_that_only_its_tasks_see(rc):
    names = program("async def load(x):\n global word; word = x\ndef get(): return word")
    with rc.executor(initializer=names["load"], initargs=["foo"]) as executor:
        assert executor.submit(names["get"]).result(TIMEOUT_S) == "foo"
        assert isinstance(rc.executor().submit(names["get"]).exception(TIMEOUT_S), NameError)


def test_the_runner_of_tasks_does_not_import_asyncio():
    code = "import sys, parallelz.engine.tasks.runner; sys.exit('asyncio' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
