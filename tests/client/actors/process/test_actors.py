"""Actors and streams on a real cluster."""

from __future__ import annotations

import asyncio
import concurrent.futures
import copy
import itertools
import os
import random
import subprocess
import sys
import threading
import time

import numpy as np
import psutil
import pytest
from helpers_gate import wait_at
from helpers_ipython import running_shell
from helpers_site import wait_until

import parallelz
from parallelz import Actor, CannotCache, Cluster, DataLossWarning, EngineError, TaskAborted
from parallelz.client.wire.queries import ask_state

pytestmark = pytest.mark.process

# As a script defines them, so that they travel by value with their globals.
SCRIPT = """
import itertools, os, random, threading, time
import parallelz

step = 1

class Tally:
    def __init__(self, total=0, path=None):
        self.total, self.path, self.lock = total, path, threading.Lock()

    def add(self, amount=None):
        self.total += step if amount is None else amount
        return self.total

    async def add_later(self):
        return self.add()

    def draw(self):
        return random.random(), parallelz.rng().random()

    def close(self):
        if self.path is not None:
            self.path.with_suffix(".new").write_text(f"{self.total} {step}")
            self.path.with_suffix(".new").replace(self.path)

def counting(folder, end=None):
    try:
        for number in itertools.count() if end is None else range(3):
            (folder / f"made-{number}").touch()
            yield number
        yield end()
        yield "after the gap"
    finally:
        (folder / "closed").touch()
"""


@pytest.fixture
def script():
    names = {"__name__": "__main__"}
    exec(SCRIPT, names)
    return names


@pytest.fixture
def lv(rc):
    with rc.cluster.connect_client_sync() as own:  # it closes the actors that a test leaves
        yield own.load_balanced_view()
    wait_until(lambda: not actor_count(rc))


def actor_count(rc):
    engines = ask_state(rc.connection, dict, "dump")["engines"]
    return sum(each["actors"] for each in engines.values())


def test_calls_run_in_order_with_current_globals_and_give_snapshots(lv, script):
    tally = lv.actor(script["Tally"], np.zeros(200_000))
    assert [ar.get()[0] for ar in [tally.add() for _ in range(20)]] == [*range(1, 21)]
    script["step"] = 100
    lv.client.clear(block=True)
    assert tally.add().get()[0] == 120
    assert tally.add(amount=lv.apply_async(abs, -5)).get()[0] == 125
    assert tally.add_later().get()[0] == 225
    assert tally.apply_sync(lambda own, index: own.total[index], 3) == 225


def test_results_are_ordinary_results(lv, script):
    tally = lv.with_flags(label="sum").actor(script["Tally"])
    first = tally.add(2)
    assert lv.apply_sync(abs, first) == lv.with_flags(after=first).apply_sync(abs, 2) == 2
    assert lv.map_sync(abs, [tally.add(), tally.add()]) == [3, 4]
    assert lv.client.wait([tally.add()], 30)
    assert lv.client.wait(tally.add(), 30)
    assert lv.client.get_result([tally.add(), tally.add()]).get() == [7, 8]
    assert [ar.result() for ar in concurrent.futures.as_completed([tally.add()])] == [9]
    assert asyncio.run(asyncio.wait_for(tally.add(), 30)) == 10
    (record,) = lv.client.db_query({"msg_id": first.msg_ids[0]})
    assert (record["name"], record["label"]) == ("Tally.add", "sum")


def test_cancelling_and_errors_leave_the_actor_alive(lv, script, tmp_path):
    tally = lv.actor(script["Tally"])
    running = tally.apply_async(
        lambda _: (tmp_path / "began").touch() or wait_at(tmp_path / "no")
    )
    waiting, failing = tally.add(100), tally.add("text")
    wait_at(tmp_path / "began")
    assert "Tally.add" in lv.client.why(waiting)
    waiting.abort()
    running.cancel(grace=60)
    assert [type(ar.exception()) for ar in (running, waiting)] == [TaskAborted] * 2
    assert isinstance(failing.exception(), TypeError)
    assert tally.add().get() == 1


def test_mistakes_are_loud(lv, script, tmp_path):
    tally = lv.actor(script["Tally"])
    for mistake, kind, text in [
        (lambda: bool(tally.total), TypeError, "is a method, not a value"),
        (lambda: bool(tally.add()), TypeError, r"add \.get\(\)"),
        (lambda: setattr(tally, "total", 1), AttributeError, "apply_sync\\(setattr"),
        (lambda: tally.total().get(), TypeError, "Tally.total is not a method"),
        (lambda: tally.ad().get(), AttributeError, "'ad'"),
        (lambda: lv.actor(script["Tally"]()), TypeError, "needs a class"),
        (lambda: lv.stream(x for x in "ab"), TypeError, "needs a generator function"),
        (lambda: lv.with_flags(retries=1).actor(dict), ValueError, "cannot honour retries=1"),
        (lambda: lv.with_flags(cores=2).stream(range), ValueError, "cannot honour cores=2"),
        (lambda: lv.with_flags(cache=tmp_path).actor(dict), CannotCache, "an actor"),
        (lambda: lv.with_flags(labels="gpu").actor(dict), EngineError, "label 'gpu'"),
        (lambda: lv.map_sync(repr, [tally], cache=tmp_path), CannotCache, "actor Tally"),
        (
            lambda: lv.apply_sync(script["counting"], "."),
            parallelz.SerializationError,
            "stream",
        ),
    ]:
        with pytest.raises(kind, match=text):
            mistake()


def test_a_method_never_waits_for_the_cluster(lv, script):
    def delegate(_):
        with parallelz.Client() as inner:
            return inner.load_balanced_view().apply_sync(time.sleep, 0.2)

    tally = lv.actor(script["Tally"])
    with pytest.raises(RuntimeError, match="cannot call an actor"):
        tally.apply_sync(lambda _, other: other.add(), tally)
    with pytest.raises(RuntimeError, match="cannot wait for a task"):
        tally.apply_sync(delegate)


class Unloadable:
    def __reduce__(self):
        return (int, ("not a number",))


@pytest.mark.parametrize("argument", ["not a number", Unloadable()], ids=["call", "unpickling"])
def test_every_call_raises_the_error_of_the_factory(lv, argument):
    broken = lv.actor(int, argument)
    for _ in range(2):
        with pytest.raises(ValueError, match="not a number"):
            broken.bit_length().get()
    wait_until(lambda: not actor_count(lv.client))
    broken.close()
    with pytest.raises(ValueError, match="not a number"), lv.actor(int, argument):
        pass


def test_actors_spread_over_idle_engines_and_keep_maps_away(lv, rc, script, tmp_path):
    busy = rc[0].apply_async(wait_at, tmp_path / "gate")
    wait_until(lambda: "running" in rc.why(busy))
    first = lv.actor(script["Tally"])
    (tmp_path / "gate").touch()
    ar = lv.map_async(abs, range(50))
    assert (ar.get(), set(ar.engine_id), first.engine_id) == ([*range(50)], {0}, 1)
    with rc.load_balanced_view().actor(dict) as of_another_client:
        assert of_another_client.engine_id == 0
    assert busy.wait(30)


def test_a_task_ends_only_after_its_calls(lv, script):
    script["tally"] = tally = lv.actor(script["Tally"])
    exec("def write(_): tally.add()", script)
    for step, total in [(1, 40), (10, 440)]:
        script["step"] = step
        lv.map_sync(script["write"], range(40))
        assert tally.add(0).get() == total
    with pytest.raises(TypeError, match="did not read this result"):
        lv.apply_sync(lambda other: [other.add("text")].clear(), tally)
    assert lv.apply_sync(lambda other: other.add("text").exception() is not None, tally)
    with pytest.raises(ZeroDivisionError):
        lv.apply_sync(lambda other: [other.add("text"), 1 / 0], tally)
    assert lv.apply_sync(lambda other: other, tally).add(0).get() == 440
    # Such clients must not keep a cluster from stopping when it is abandoned.
    assert len(set(ask_state(lv.client.connection, list[str], "clients"))) == 2


def test_tasks_on_engines_with_actors_call_all_of_them(lv, script):
    tallies = [lv.actor(script["Tally"]) for _ in range(2)]
    ar = lv.map_async(lambda n: [each.add() for each in tallies].clear(), range(10))
    own = [each.add() for each in tallies * 5]
    ar.get(60), lv.client.wait(own)
    assert [each.add(0).get() for each in tallies] == [15, 15]


@pytest.mark.parametrize("end", ["close", "drop", "client"])
def test_an_actor_is_closed_after_its_calls(lv, script, tmp_path, end):
    path = tmp_path / "total"
    tally = lv.actor(script["Tally"], path=path)
    tally.apply_async(lambda _: time.sleep(0.1)), tally.add(7)
    if end == "drop":
        del tally
        wait_at(path)
    else:
        (tally if end == "close" else lv.client).close()
        tally.close()
        with pytest.raises(RuntimeError, match="Tally is closed"):
            tally.add()
    assert path.read_text() == "7 1"


def test_a_handle_that_was_sent_keeps_its_actor(lv, script):
    tally = lv.actor(script["Tally"])
    other = copy.deepcopy(tally)
    del tally
    assert isinstance(other, Actor)
    assert lv.apply_sync(lambda own: own.add().get(), other) == 1


def test_an_error_of_close_is_not_lost(lv, script, tmp_path):
    with pytest.raises(FileNotFoundError):
        lv.actor(script["Tally"], path=tmp_path / "no" / "total").close()
    kept = lv.actor(script["Tally"], path=tmp_path / "no" / "total")
    with pytest.warns(DataLossWarning, match="Tally was not closed.*FileNotFoundError"):
        lv.client.close()
    assert repr(kept) == "<Actor(Tally): closed>"


def test_ctrl_c_in_a_with_block_does_not_wait_for_the_calls(lv, script, tmp_path):
    def interrupted():
        with lv.actor(script["Tally"], path=tmp_path / "total") as tally:
            tally.add().get()
            tally.apply_async(lambda _: wait_at(tmp_path / "never")), tally.add()
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        interrupted()
    assert (tmp_path / "total").read_text() == "1 1"


@pytest.mark.parametrize("end", ["", "os._exit(0)"], ids=["exit", "crash"])
def test_an_actor_ends_with_its_program(rc, cluster_profile_dir, tmp_path, end):
    source = f"""{SCRIPT}
import pathlib
rc = parallelz.Client(profile_dir={str(cluster_profile_dir)!r})
step = 5
tally = rc.load_balanced_view().actor(Tally, path=pathlib.Path({str(tmp_path / "total")!r}))
tally.apply_async(lambda _: time.sleep(1))
tally.add().wait_for_send()
{end}"""
    subprocess.run([sys.executable, "-c", source], check=True, timeout=120)
    wait_until(lambda: not actor_count(rc))
    assert (tmp_path / "total").read_text() == "5 5"


def test_seeded_actors_draw_the_same_numbers_on_any_engines(lv, script):
    def draws(view):
        view.seed = 7
        tallies = [view.actor(script["Tally"]) for _ in range(3)]
        in_task = view.with_flags(seed=None).apply_sync(lambda k: k.draw().get(), tallies[0])
        return [in_task, *(ar.get() for ar in [each.draw() for each in tallies * 2])]

    numbers = draws(lv)
    assert numbers == draws(lv.client[0])
    assert len(set(itertools.chain(*numbers))) == 14


def test_actors_that_are_seeded_in_a_loop_get_a_warning(lv, script):
    def new(seed):
        return lv.with_flags(seed=seed).actor(script["Tally"])

    with pytest.warns(parallelz.CorrectnessWarning, match=r"with_flags\(seed=1\)"):
        tallies = [new(1) for _ in range(3)]
    tallies = [new(2), new(2)]
    with pytest.warns(parallelz.CorrectnessWarning, match="same random numbers"):
        assert tallies[0].draw().get() == tallies[1].draw().get()


@pytest.mark.filterwarnings("error::parallelz.CorrectnessWarning")
def test_seeded_actors_that_replace_others_get_no_warning(lv, script):
    for _ in range(3):
        tallies = [lv.with_flags(seed=seed).actor(script["Tally"]) for seed in (1, 2)]
        assert tallies[0].draw().get() != tallies[1].draw().get()
        numbers = lv.with_flags(seed=1).stream(itertools.count)
        assert next(numbers) == 0


def test_the_cells_of_a_notebook_can_run_again(lv, tmp_path):
    with running_shell() as shell:
        shell.user_ns.update(lv=lv, folder=tmp_path)
        for turn in (1, 2):
            for cell in [
                SCRIPT.replace("step = 1", f"step = {turn}"),
                f"tally = lv.actor(Tally, path=folder / '{turn}')",
                "total = tally.add().get()",
                "shown = get_ipython().display_formatter.format(tally)[0]",
            ]:
                shell.run_cell(cell).raise_error()
            assert shell.user_ns["total"] == turn
            assert list(shell.user_ns["shown"]) == ["text/plain"]
        wait_at(tmp_path / "1")  # its handle was replaced
        shell.run_cell(SCRIPT.replace("step = 1", "step = 10")).raise_error()
        assert shell.user_ns["tally"].add().get() == 12


def test_a_stream_stays_a_few_values_ahead_and_closes_its_generator(lv, script, tmp_path):
    with lv.stream(script["counting"], tmp_path) as numbers:
        assert list(itertools.islice(numbers, 3)) == [0, 1, 2]
        assert lv.client.wait(timeout=30)
        assert len(list(tmp_path.glob("made-*"))) == 3 + 4
    assert (tmp_path / "closed").exists()
    assert list(numbers) == []


def test_a_stream_keeps_the_globals_of_its_start(lv):
    names = {"__name__": "__main__", "step": 1}
    exec("def steps():\n    for _ in range(8):\n        yield step", names)
    stream = lv.stream(names["steps"])
    names["step"] = 2
    assert list(stream) == [1] * 8


def test_a_task_that_returns_a_call_is_told_to_get_its_value(lv):
    with lv.actor(list) as items, pytest.raises(Exception, match=r"method\(x\)\.get\(\)"):
        lv.map_sync(lambda x: items.count(x), [1])


def test_a_dropped_stream_is_closed(lv, script, tmp_path):
    assert next(lv.stream(script["counting"], tmp_path)) == 0
    wait_at(tmp_path / "closed")


def test_a_stream_that_its_client_has_closed_does_not_seem_complete(lv):
    numbers = lv.stream(itertools.count)
    assert lv.client.wait(timeout=30)
    lv.client.close()
    assert list(itertools.islice(numbers, 4)) == [0, 1, 2, 3]
    with pytest.raises(RuntimeError, match="is closed: this client was closed"):
        next(numbers)


def test_streams_run_side_by_side_and_feed_maps(lv):
    assert list(zip(*(lv.stream(range, n, n + 2) for n in range(3)), strict=True)) == [
        (0, 1, 2),
        (1, 2, 3),
    ]
    assert list(lv.imap(abs, lv.stream(range, -3, 0))) == [3, 2, 1]
    assert lv.map_sync(abs, lv.stream(range, -3, 0)) == [3, 2, 1]
    assert list(lv.stream(list, [None, (), StopIteration])) == [None, (), StopIteration]
    seeded = [lv.with_flags(seed=1).stream(lambda: iter(random.random, 0)) for _ in range(2)]
    with pytest.warns(parallelz.CorrectnessWarning, match="same random numbers"):
        assert next(seeded[0]) == next(seeded[1]) != next(seeded[1])


@pytest.mark.parametrize(
    ("end", "kind"),
    [(lambda: 1 / 0, ZeroDivisionError), (threading.Lock, parallelz.SerializationError)],
    ids=["error", "unsendable"],
)
def test_a_stream_gives_its_values_then_its_error_then_nothing(lv, script, tmp_path, end, kind):
    numbers = lv.stream(script["counting"], tmp_path, end)
    assert list(itertools.islice(numbers, 3)) == [0, 1, 2]
    with pytest.raises(kind):
        next(numbers)
    assert list(numbers) == []


def test_a_plain_map_does_not_import_actors(rc, cluster_profile_dir):
    source = f"""
import sys, parallelz
with parallelz.Client(profile_dir={str(cluster_profile_dir)!r}) as rc:
    rc.load_balanced_view().map_sync(abs, [1])
assert "parallelz.client.actors" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", source], check=True, timeout=120)


@pytest.mark.filterwarnings("ignore::parallelz.ClusterWarning")
def test_an_actor_survives_the_controller_but_not_its_engine(script, tmp_path):
    cluster = Cluster(n=2, profile_dir=tmp_path / "profile")
    rc = cluster.start_and_connect_sync()
    try:
        lv = rc.load_balanced_view()
        tally = lv.actor(script["Tally"])
        calls = [tally.add() for _ in range(100)]
        calls[10].get()
        psutil.Process(cluster.controller.pid).kill()
        calls += [tally.add() for _ in range(20)]
        assert [ar.get(120) for ar in calls] == [*range(1, 121)]
        crashes = lv.map_async(os._exit, [1, 1], return_exceptions=True)
        assert all(isinstance(each, EngineError) for each in crashes.get(120))
        assert tally.add().get() == 121

        unseen = rc[tally.engine_id].actor(dict)
        unseen.clear().get()
        for ar in (tally.apply_async(lambda _: os._exit(3)), tally.add()):
            with pytest.raises(EngineError, match=r"the actor Tally is lost: engine .* 3"):
                ar.get(120)
        tally.close()
        with pytest.warns(DataLossWarning, match="the actor dict is lost"):
            unseen.close()

        rc.wait_for_engines(2, timeout=120)
        drained, last = (lv.actor(script["Tally"], path=tmp_path / k) for k in "ab")
        drained.add().get()
        rc.drain(drained.engine_id)
        wait_at(tmp_path / "a")
        assert isinstance(drained.add().exception(), EngineError)
        last.add(9)
    finally:
        cluster.stop_cluster_sync()
        rc.close()
    assert (tmp_path / "b").read_text() == "9 1"
