"""With ``cache=``, a call computes only the results that are missing."""

from __future__ import annotations

import asyncio
import errno
import os
import pickle
import pkgutil
import subprocess
import sys
import textwrap
import uuid
from functools import partial
from pathlib import Path

import numpy as np
import pytest
from helpers_gate import starts_in
from helpers_systems import KILLED_STATUS
from helpers_variants import NEEDS_FORKS

import parallelz
from parallelz import Cache, CannotCache, Client, PerformanceWarning, Reference, RemoteError

pytestmark = [pytest.mark.process]


def program(source, **names):
    """Run code as a script would; return its variables."""
    names["__name__"] = "__main__"
    exec(compile(textwrap.dedent(source), "script.py", "exec", dont_inherit=True), names)
    return names


stamp = program("def stamp(x): return x, uuid.uuid4()", uuid=uuid)["stamp"]  # new in each run

MAPS = {
    "map_sync": lambda view, *args, **how: view.map_sync(*args, **how),
    "map_async": lambda view, *args, **how: list(view.map_async(*args, **how)),
    "imap": lambda view, *args, **how: list(view.imap(*args, chunksize=3, **how)),
    "limited": lambda view, *args, **how: view.map_sync(*args, max_outstanding=2, **how),
    "flag": lambda view, *args, **how: view.with_flags(**how).map(*args, block=True),
}


@pytest.fixture
def own_client(rc):
    """A client whose changes to the engines do not concern other tests."""
    with Client(rc.connection.origin) as client:
        yield client


@pytest.fixture(params=["balanced", "direct"])
def view(request, lv, dv):
    return lv if request.param == "balanced" else dv


@pytest.fixture(
    params=[
        "view",
        pytest.param(parallelz.map, marks=NEEDS_FORKS),
        pytest.param(parallelz.imap, marks=NEEDS_FORKS),
    ]
)
def cached_map(request, lv, tmp_path, no_cluster):
    """Return a function that runs a cached map, on the shared cluster or on bare forks."""
    if request.param == "view":
        return partial(lv.map_sync, cache=tmp_path)
    options = {"n": 2, "cache": tmp_path, "progress": False}
    return lambda *args, **how: [*request.param(*args, **options, **how)]


def test_repeated_items_have_results_of_their_own(cached_map, capsys):
    first = cached_map(stamp, [1, 3, 3])
    second = cached_map(stamp, iter([3, 0, 1, 3, 3]))
    assert [second[2], second[0], second[3]] == first
    assert len(set(second)) == 5
    assert capsys.readouterr().err == "Found 3 of 5 results of stamp in the cache\n"


def test_only_failed_items_run_again(cached_map):
    check = program("def check(x): return 1 / x, uuid.uuid4()", uuid=uuid)["check"]
    first, again = (cached_map(check, [1, 0], return_exceptions=True) for _ in range(2))
    assert first[0] == again[0]
    assert isinstance(again[1], RemoteError)


@pytest.mark.parametrize("name", MAPS)
def test_a_longer_list_computes_only_the_new_items(view, name, tmp_path, capsys):
    count = len(view.history)
    first = MAPS[name](view, stamp, [1, 3, 3], cache=tmp_path)
    assert first[1] != first[2]
    assert not capsys.readouterr().err
    second = MAPS[name](view, stamp, iter([3, 0, 1, 3, 3]), cache=tmp_path)
    assert [x for x, _ in second] == [3, 0, 1, 3, 3]
    assert [second[2], second[0], second[3]] == first
    assert len(set(second)) == 5
    assert capsys.readouterr().err == "Found 3 of 5 results of stamp in the cache\n"
    assert len(view.history) == count + 5


@pytest.mark.parametrize("name", ["map_sync", "imap"])
def test_missing_items_keep_the_streams_of_their_indices(view, name, tmp_path):
    draw = program("import parallelz\ndef draw(_): return parallelz.rng().random()")["draw"]
    expected = view.map_sync(draw, "abcde", seed=1)
    MAPS[name](view, draw, "a-c-", seed=1, cache=tmp_path)
    count = len(view.history)
    assert MAPS[name](view, draw, "abcde", seed=1, cache=tmp_path) == expected
    assert len(view.history) == count + 3
    assert set(MAPS[name](view, draw, "abcde", seed=2, cache=tmp_path)).isdisjoint(expected)
    view = (view if view.balanced else view.client[0]).with_flags(seed=1, cache=tmp_path)
    assert [view.apply_sync(draw, x) for x in "ab-de"] == expected


def test_apply_uses_the_flag_of_its_view(rc, lv, tmp_path):
    lv = lv.with_flags(cache=str(tmp_path))
    first = lv.apply_sync(stamp, x=1)
    again = lv.apply_async(stamp, x=1)
    assert (again.get(), again.cached_count, again.msg_ids) == (first, 1, [])
    assert rc.why(again) == "it was found in the cache, so no task ran"
    one = rc[0].with_flags(cache=tmp_path, block=True)
    assert one.apply(stamp, x=1) == first
    assert one.execute("1") is not None
    assert lv.map_sync(stamp, [1], cache=False) != lv.map_sync(stamp, [1], cache=False)
    one, same, other = (lv.apply_sync(stamp, lv.apply_async(abs, x)) for x in (-2, 2, 3))
    assert (one, other[0]) == (same, 3)


def test_a_result_with_cached_values_works_like_any_other(rc, lv, tmp_path):
    lv.map_sync(abs, [-1, -3], cache=tmp_path)
    result = lv.map_async(abs, [-1, -2, -3], cache=tmp_path, ordered=False)
    assert lv.with_flags(after=result).apply_sync(sum, result) == 6
    assert rc.wait(result)
    assert (sorted(result), result[2], len(result), result.progress) == ([1, 2, 3], 3, 3, 3)
    assert rc.get_result(result).get() == result.future().result() == [1, 2, 3]
    assert [each is None for each in result.engine_id] == [True, False, True]
    result.wait_interactive()
    assert "finished" in repr(result)

    async def awaited():
        return await lv.map_async(abs, [-1, -4], cache=tmp_path)

    assert asyncio.run(awaited()) == [1, 4]
    assert lv.map_sync(abs, [], cache=tmp_path) == []
    with pytest.raises(CannotCache, match=r"Pickle result.get\(\) instead"):
        pickle.dumps(result)


def test_failures_are_not_kept(lv, tmp_path):
    invert = program("def invert(x): return 1 / x")["invert"]
    lv.map_sync(invert, [1, 0], cache=tmp_path, return_exceptions=True, chunksize=2)
    result = lv.map_async(invert, [1, 0], cache=tmp_path)
    assert result.cached_count == 1
    with pytest.raises(RemoteError) as raised:
        result.get()
    assert "item 1" in "".join(raised.value.__notes__)


def test_results_are_kept_although_nobody_asks_for_them(own_client, tmp_path):
    own_client.load_balanced_view().map_async(np.arange, [5, 10**6], cache=tmp_path)
    own_client.wait()
    own_client.close()
    (entry,) = Cache(tmp_path).list()
    assert (entry.function, entry.result_count) == ("arange", 2)


def test_hits_have_the_classes_of_the_present_program(cached_map, capsys):
    source = """
        import dataclasses, enum, numpy
        NOTHING = object()
        class Phase(enum.Enum):
            SOLID = 1
        @dataclasses.dataclass
        class Given:
            size: int
        @dataclasses.dataclass
        class Found:
            parts: tuple
        def f(given):
            return Found((given, Phase.SOLID, NOTHING)), numpy.arange(given.size)
    """
    for is_hit in (False, True):
        names = program(source)
        items = [names["Given"](size) for size in (1, 2, 10**5)]
        results = cached_map(names["f"], items)
        assert ("Found 3 of 3" in capsys.readouterr().err) == is_hit
        for given, (found, array) in zip(items, results, strict=True):
            assert found == names["Found"]((given, names["Phase"].SOLID, names["NOTHING"]))
            assert array.tolist() == [*range(given.size)]


def test_why_names_what_has_changed(rc, lv, tmp_path, capsys):
    names = program("def g(x): return x * scale\ndef f(x): return g(x.stat().st_size)", scale=1)
    path = tmp_path / "input"
    path.write_text("a")
    run = partial(lv.map_sync, names["f"], [path], cache=tmp_path)
    assert run() == [1]
    assert rc.why(-1).endswith("the cache had no results of f")
    names["scale"] = 2
    assert run() == [2]
    assert rc.why(-1).endswith("not in the cache: the global variable 'scale' has changed")
    assert "0 of 1 results of f in the cache: the global variable" in capsys.readouterr().err
    path.write_text("ab")
    assert run() == [4]
    assert rc.why(-1).endswith(f"{path} has changed")


def test_a_task_runs_again_if_its_output_is_gone(cached_map, tmp_path):
    path = tmp_path / "output"
    for _ in range(2):
        cached_map(Path.touch, [path])
        path.unlink()  # which fails after a hit


def test_many_hits_keep_their_order_and_types(lv, tmp_path):
    items = [*range(1500), "a", 2.0, None]
    wrap = program("def wrap(x): return [x] if x == 1400 else x")["wrap"]
    for cached_count in (0, len(items)):
        result = lv.map_async(wrap, items, cache=tmp_path)
        expected = [[x] if x == 1400 else x for x in items]
        assert (result.get(), [*result], result[-3]) == (expected, expected, "a")
        assert (result.cached_count, len(result.metadata)) == (cached_count, len(items))


@pytest.mark.parametrize("is_bare", [False, pytest.param(True, marks=NEEDS_FORKS)])
def test_a_full_disk_gives_one_warning(lv, tmp_path, monkeypatch, is_bare):
    def full(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    imap = partial(parallelz.imap, n=2, progress=False) if is_bare else lv.imap
    monkeypatch.setattr("parallelz.cache.shelf.open_fd", full)
    with pytest.warns(PerformanceWarning, match="round are not being cached: No space") as told:
        assert list(imap(round, range(20), cache=tmp_path)) == [*range(20)]
    assert len(told) == 1
    assert f"({tmp_path})" in str(told[0].message)


def test_a_result_that_cannot_be_loaded_keeps_no_other_out_of_the_cache(cached_map, tmp_path):
    source = """
        class Refusal(Exception):
            def __init__(self, code, reason):
                super().__init__(reason)
            def __reduce__(self):  # it lacks an argument
                return Refusal, self.args
        def look_up(number):
            return Refusal(404, "unknown") if number % 20 == 10 else number
    """
    look_up = program(source)["look_up"]
    with pytest.warns(PerformanceWarning, match="not being cached"):
        cached_map(look_up, range(100), return_exceptions=True)
    assert [each.result_count for each in Cache(tmp_path).list()] == [95]


@pytest.mark.parametrize("context", [None, "threads"])
def test_clearing_a_lambda_spares_the_other_lambdas(lv, tmp_path, context):
    run = partial(parallelz.map, context=context, n=1) if context else lv.map_sync
    first, second = program("pair = lambda x: x + 1, lambda x: x + 2")["pair"]
    run(first, range(1), cache=tmp_path)
    run(second, range(2), cache=tmp_path)
    Cache(tmp_path).clear(first)
    assert [each.result_count for each in Cache(tmp_path).list()] == [2]
    Cache(tmp_path).clear("<lambda>")
    assert Cache(tmp_path).list() == []


def test_names_that_only_engines_know_are_refused(own_client, tmp_path):
    lv, dv = own_client.load_balanced_view().with_flags(cache=tmp_path), own_client[:]
    names = program("def f(x): return x + pushed\ndef g(x): return x + absent", pushed=1)
    dv["pushed"] = 2
    for call, reason in [
        (lambda: lv.map_sync(names["f"], [1]), "cannot cache f: f reads 'pushed', which you"),
        (lambda: lv.map_sync(lambda g: g(1), [names["f"]]), "f reads 'pushed'"),
        (lambda: lv.imap(names["g"], [1]), "g reads 'absent', which this program does not"),
        (lambda: lv.apply_async(abs, [Reference("pushed")]), "Reference to 'pushed'"),
        (lambda: lv.apply_async_bound(len), "a bound call"),
        (lambda: lv.with_flags(follow=dv.history).apply_async(int), "`follow`"),
        (lambda: dv.with_flags(cache=tmp_path).apply_async(int), "several engines"),
        (lambda: lv.map_async(abs, [1], keep=True), "`keep` leaves"),
        (lambda: lv.executor, "cache applies to"),
        (lambda: lv.reduce(max, [1, 2]), "cache applies to"),
        (lambda: lv.parallel(block=True)(sum)([1, 2]), "cache applies to"),
        (lambda: lv.submit_graph({"a": []}, {"a": int}), "cache applies to"),
    ]:
        with pytest.raises(CannotCache, match=reason):
            call()
    assert not lv.history
    assert lv.apply_sync(parallelz.require(absent=1)(names["g"]), 1) == 2


@pytest.mark.parametrize(
    "change",
    [
        lambda dv, module: dv.execute("import cached_config as c; c.N = 2", block=True),
        lambda dv, module: dv.apply_sync(module.load, 2),
        lambda dv, module: dv.apply_sync(lambda: module.load(2)),
    ],
)
def test_module_variables_set_on_engines_are_refused(own_client, tmp_path, monkeypatch, change):
    source = "N = 1\ndef load(n):\n    global N\n    N = n\ndef f(x):\n    return x * N\n"
    (tmp_path / "cached_config.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    # With `__import__` in this file, the keys of its lambdas would cover all loaded tests.
    module = pkgutil.resolve_name("cached_config")
    try:
        own_client[:].apply_sync(module.f, 1)
        run = partial(own_client.load_balanced_view().map_sync, module.f, [1], cache=tmp_path)
        assert run() == [1]
        change(own_client[:], module)
        with pytest.raises(CannotCache, match=r"reads cached_config\.N"):
            run()
    finally:
        del sys.modules["cached_config"]


def test_initializers_count(rc, tmp_path):
    def run(value):
        with Client(rc.connection.origin) as client:
            client.add_initializer(lambda text: os.environ.update(UNIT=text), value)
            result = client.load_balanced_view().map_async(os.getenv, ["UNIT"], cache=tmp_path)
            return result.get(), result.cached_count

    assert [run("m"), run("km"), run("m")] == [(["m"], 0), (["km"], 0), (["m"], 1)]


SWEEP = """
import dataclasses, os, psutil, signal, sys
import parallelz
from helpers_gate import note_start, wait_at
from pathlib import Path

@dataclasses.dataclass
class Square:
    value: int

def work(number):
    note_start(Path("{folder}/starts"), number)
    if number >= 500:
        wait_at(Path("{folder}/gate"))
    return Square(number**2), parallelz.rng().random()

with parallelz.Pool(2) as pool:
    result = pool.view.map_async(work, range(1000), seed=1, cache=True)
    if "kill" in sys.argv:
        for _ in zip(range(500), result):
            pass
        psutil.Process().kill()
    squares, numbers = zip(*result)
    assert squares == tuple(Square(number**2) for number in range(1000))
    fresh = pool.view.map_sync(lambda _: parallelz.rng().random(), range(1000), seed=1)
    assert list(numbers) == fresh
"""


def test_a_killed_script_computes_no_finished_item_again(tmp_path):
    support = os.pathsep.join(sys.path)
    env = {**os.environ, "IPYTHONDIR": str(tmp_path / "ipython"), "PYTHONPATH": support}

    def run(name, *arguments):
        script = SWEEP.format(folder=tmp_path.as_posix())
        (tmp_path / name).write_text(f"# {name}\n" * len(name) + script)
        command = [sys.executable, tmp_path / name, *arguments]
        return subprocess.run(command, env=env, capture_output=True, text=True, check=False)

    killed = run("first.py", "kill")
    assert killed.returncode == KILLED_STATUS, killed.stderr
    assert len(starts_in(tmp_path / "starts")) < 1000
    (tmp_path / "gate").touch()
    again = run("renamed.py")
    assert again.returncode == 0, again.stderr
    assert again.stderr == "Found 500 of 1,000 results of work in the cache\n"
    starts = starts_in(tmp_path / "starts")
    assert [starts[number] for number in range(500)] == [1] * 500
    stored = sorted(each.suffix for each in tmp_path.glob("ipython/parallelz-cache-1/*/*"))
    assert stored == [".json", ".json", ".log", ".log"]  # one version, with a log of each run


def test_dropped_parts_of_a_split_map_are_stored(lv, tmp_path):
    parts = lv.map_async(np.full, [1000] * 20, range(20), cache=tmp_path).split()
    assert not any(place[0].holds for part in parts for place in part._places)  # costs memory
    last = parts[-1]
    del parts
    assert last.get()[0] == 19
    values = lv.map_sync(np.full, [1000] * 20, range(20), cache=tmp_path)
    assert [each[0] for each in values] == list(range(20))


def test_many_small_results_arrive_in_order_and_writable_beside_cached_ones(back_end, tmp_path):
    row = program("def row(k): return k, np.full(2, k)", np=np)["row"]
    for items in (range(0, 3000, 7), range(3000)):
        found = parallelz.map(row, items, n=2, cache=tmp_path, progress=False)
        assert [(k, int(array[1])) for k, array in found] == [(k, k) for k in items]
        assert all(array.flags.writeable for _, array in found)
