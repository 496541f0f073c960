"""``priority``, ``memory`` and ``cores`` as functions of an item, and ``max_outstanding``."""

import contextlib
import itertools
import operator
import os
import time
from functools import partial

import numpy as np
import pytest
from helpers_gate import append, wait_at

import parallelz
from parallelz.client.results import call_display
from parallelz.display.progress import Bar
from parallelz.parallel_map.bare.choice import SWITCH_VARIABLE
from parallelz.system.machine.cores import usable_core_count
from parallelz.system.memory.limits import usable_memory_bytes

pytestmark = pytest.mark.process

FORKS = [pytest.mark.forks, pytest.mark.linux(reason="only Linux forks the program")]
WEIGHTS = [2, 0.5, 7, 0.75, 7, -1]
BY_WEIGHT = [2, 4, 0, 3, 1, 5]


@pytest.fixture(params=[pytest.param("bare", marks=FORKS), "threads", "block"])
def options(request, block_client):
    """The options for maps with one worker of each kind."""
    plain = {"n": 1, "progress": False}
    if request.param == "block":
        with parallelz.using(block_client.load_balanced_view([0])):
            yield plain
    else:
        request.getfixturevalue("no_cluster")
        yield plain | {"context": "threads" if request.param == "threads" else None}


@pytest.fixture
def two_workers(options, block_client):
    is_block = "context" not in options
    with parallelz.using(block_client) if is_block else contextlib.nullcontext():
        yield options | {"n": 2}


@pytest.fixture
def block(block_client):
    with parallelz.using(block_client):
        yield


def noting(log, failing=()):
    """Return a task that notes its start, and draws a random number."""

    def task(item):
        append(log, f"{item}\n")
        if item in failing:
            raise KeyError(item)
        return item, parallelz.rng().random()

    return task


def taken_from(log):
    started = [*map(int, log.read_text().split())]
    log.unlink()
    return started


def test_the_highest_priority_starts_first_and_all_else_keeps_its_order(options, tmp_path):
    log, priority = tmp_path / "log", WEIGHTS.__getitem__
    run = partial(parallelz.map, noting(log), range(6), seed=3, **options)
    plain = run()
    assert taken_from(log) == [*range(6)]
    assert run(priority=priority) == plain
    assert taken_from(log) == BY_WEIGHT
    if options.get("context") != "threads":  # which have no chunks
        assert run(priority=[0, 1, 2, 0, 0, 5].__getitem__, chunksize=4) == plain
        assert taken_from(log) == [4, 5, 0, 1, 2, 3]
    two = parallelz.map(pow, [2, 3], np.array([3, 2]), priority=lambda _, b: -b, **options)
    assert two == [8, 9]


@pytest.mark.parametrize("method", [parallelz.map, parallelz.imap])
def test_the_cache_ignores_the_function(method, options, tmp_path):
    def run(items, **more):
        stamp = lambda k: (k, time.time_ns())  # noqa: E731
        return [*method(stamp, items, cache=tmp_path, seed=1, **options, **more)]

    first = run(range(2))
    second = run(range(6), priority=WEIGHTS.__getitem__, chunksize=1)
    assert second[:2] == first
    assert [k for k, _ in second] == [*range(6)]
    if method is parallelz.map:
        assert [k for k, _ in sorted(second[2:], key=operator.itemgetter(1))] == [2, 4, 3, 5]
    assert run(range(6), priority=operator.neg) == run(range(6)) == second


def test_after_an_error_earlier_items_are_those_that_started_earlier(options, tmp_path):
    log = tmp_path / "log"
    with pytest.raises(KeyError) as caught:
        parallelz.map(noting(log, {3, 1}), range(6), priority=WEIGHTS.__getitem__, **options)
    assert "It was item 3 of the map; the first item is number 0." in caught.value.__notes__
    assert {2, 4, 0} <= caught.value.results.keys()
    assert all(k == item for k, (item, _) in caught.value.results.items())
    if "context" in options:  # a cluster may start further items until it hears of the error
        assert taken_from(log) == [2, 4, 0, 3]


def test_an_ordered_imap_gives_all_results_before_the_failed_item(two_workers, tmp_path):
    task, found = noting(tmp_path / "log", {3}), []
    with pytest.raises(KeyError, match="3"):
        found += parallelz.imap(task, range(6), priority=lambda k: k, **two_workers)
    assert [k for k, _ in found] == [0, 1, 2]


def test_an_imap_orders_what_it_has_read(options, tmp_path):
    log, gate = tmp_path / "log", tmp_path / "gate"

    def task(item):
        wait_at(gate)
        append(log, f"{item}\n")
        return item

    priority = [9, 1, 2, 3, 4, 0].__getitem__
    with parallelz.imap(task, range(6), priority=priority, ordered=False, **options) as results:
        time.sleep(0.2)  # for the controller to hear of them
        gate.touch()
        assert sorted(results) == [*range(6)]
    started = taken_from(log)
    assert started[0] == 0
    assert started.index(3) < started.index(2) < started.index(1) < started.index(5)
    with parallelz.imap(abs, itertools.count(), priority=abs, **options) as endless:
        assert [*itertools.islice(endless, 20)] == [*range(20)]


@pytest.mark.parametrize("copy", [True, False])
def test_an_imap_calls_the_function_with_each_item(copy, options):
    table, seen = np.arange(50_000), []
    rows = [(k, table) for k in range(5)]

    def priority(row, letter):
        seen.append((row[0], row[1] is table, letter))
        return 1

    more = {"priority": priority, "copy": copy, "seed": 1, "chunksize": 2}
    results = parallelz.imap(lambda row, _: row[0], rows, [*"abcde"], **more, **options)
    assert [*results] == [*range(5)]
    assert seen == [(k, True, letter) for k, letter in enumerate("abcde")]


@pytest.mark.forks
@pytest.mark.linux(reason="only Linux forks the program")
@pytest.mark.parametrize("method", [parallelz.map, parallelz.imap])
def test_a_crash_costs_only_its_item(method, no_cluster):
    def crash(item):
        return os._exit(1) if item % 3 == 0 else item

    found = [*method(crash, range(9), n=2, priority=abs, return_exceptions=True)]
    assert [k for k in found if not isinstance(k, parallelz.EngineError)] == [1, 2, 4, 5, 7, 8]


@pytest.mark.parametrize(
    ("name", "value", "kind"),
    [
        ("priority", None, TypeError),
        ("priority", "high", ValueError),
        ("priority", float("nan"), ValueError),
        ("cores", 0, ValueError),
        ("cores", 1.5, ValueError),
        ("memory", -1, ValueError),
        ("memory", "much", ValueError),
        ("memory", float("inf"), ValueError),
        ("memory", [1], TypeError),
    ],
)
def test_a_bad_value_names_its_item_before_any_worker_starts(name, value, kind, no_cluster):
    with pytest.raises(kind, match=f"{name}= must return .* for item 1 it returned") as caught:
        parallelz.map(pytest.fail, "ab", **{name: {"a": 1, "b": value}.get})
    assert "Arguments of item 1: 'b'" in caught.value.__notes__


def test_a_list_of_values_is_refused_with_advice():
    with pytest.raises(TypeError, match="one value for all items, or a function of an item"):
        parallelz.map(abs, [1, 2], priority=[2, 1])


def test_a_bar_does_not_call_a_map_stuck_while_a_later_item_runs(block, monkeypatch):
    reasons = []
    monkeypatch.setattr(call_display, "PATIENCE_S", 0.1)
    monkeypatch.setattr(Bar, "show", lambda bar: reasons.append(bar.reason))
    parallelz.map(time.sleep, [0, 1], priority=float, cores=lambda _: 2, n=1)
    assert {*reasons} == {""}


def test_an_error_of_the_function_comes_at_its_place_in_an_imap(options):
    found = []
    with pytest.raises(ZeroDivisionError) as caught:
        found += parallelz.imap(abs, [-2, -1, 0, 1], priority=lambda k: 1 / k, **options)
    assert found == [2, 1]
    assert "Arguments of item 2: 0" in caught.value.__notes__


@pytest.mark.parametrize("name", ["cores", "memory"])
def test_threads_refuse_reservations(name):
    with pytest.raises(TypeError, match=f"{name}= needs workers that are processes"):
        parallelz.map(abs, [1], context="threads", **{name: abs})


def test_a_sweep_gives_the_function_its_cell():
    def run(priority):
        started = []
        rows = parallelz.sweep(
            lambda size, rep=0, scale=2: started.append((size, rep)) or size,
            {"size": [1, 2], "rep": [0, 1]},
            priority=priority,
            context="threads",
            n=1,
        )
        assert [row["result"] for row in rows] == [1, 1, 2, 2]
        return started

    by_rep = [(1, 1), (2, 1), (1, 0), (2, 0)]
    assert run(lambda rep: rep) == run(lambda cell: cell["rep"]) == by_rep
    assert run(operator.itemgetter("rep")) == run(lambda **cell: cell["rep"]) == by_rep
    assert run(lambda rep, size, scale: scale * size + rep)[:2] == [(2, 1), (2, 0)]
    with pytest.raises(TypeError, match="for item 2") as caught:
        run(lambda size: 1 if size == 1 else None)
    assert "Its cell: size=2, rep=0" in caught.value.__notes__


@pytest.mark.parametrize("method", [parallelz.map, parallelz.imap])
@pytest.mark.parametrize("is_cached", [False, True])
def test_each_item_gets_its_own_cores(method, is_cached, block, tmp_path):
    more = {"cores": lambda k: k, "cache": is_cached and tmp_path, "progress": False}
    assert [*method(lambda _: parallelz.cores(), [1, 2, 1], **more)] == [1, 2, 1]


@pytest.mark.parametrize("name", ["memory", "cores"])
def test_a_large_item_runs_alone_and_is_not_starved(name, block):
    def span(_):
        return time.time(), time.sleep(0.03) or time.time()

    whole = usable_memory_bytes() if name == "memory" else max(usable_core_count(), 2)
    small = 10**7 if name == "memory" else 1
    sizes = [small] * 3 + [whole] + [small] * 30
    spans = parallelz.map(span, sizes, progress=False, **{name: lambda size: size})
    began_s, ended_s = spans.pop(3)
    assert all(end_s <= began_s or start_s >= ended_s for start_s, end_s in spans)
    assert sum(start_s < began_s for start_s, _ in spans) < 10


@pytest.mark.parametrize(("name", "size"), [("memory", 10**15), ("cores", 10**5)])
def test_an_item_that_no_host_can_hold(name, size, block, tmp_path):
    log, need = tmp_path / "log", {name: lambda k: size if k == 2 else None}
    with pytest.raises(parallelz.ImpossibleDependency, match="largest host") as caught:
        parallelz.map(noting(log), range(4), return_exceptions=True, **need)
    assert "Arguments of item 2: 2" in caught.value.__notes__
    assert not log.exists()
    with pytest.raises(parallelz.ImpossibleDependency, match="largest host") as caught:
        [*parallelz.imap(abs, range(4), **need)]
    assert "Arguments of item 2: 2" in caught.value.__notes__


@pytest.mark.forks
@pytest.mark.linux(reason="only Linux forks the program")
def test_items_without_a_reservation_keep_their_turn(tmp_path, monkeypatch):
    monkeypatch.setenv(SWITCH_VARIABLE, "")
    log = tmp_path / "log"
    needs = {
        "priority": WEIGHTS.__getitem__,
        "memory": ["1MB", 2e6, 0, "1GiB", None, 1].__getitem__,
    }
    found = parallelz.map(noting(log), range(6), n=1, **needs)
    assert [k for k, _ in found] == [*range(6)]
    assert taken_from(log) == BY_WEIGHT


def test_items_that_share_a_generator_are_still_refused(block):
    rng = np.random.default_rng(1)
    with pytest.warns(parallelz.CorrectnessWarning), pytest.raises(parallelz.UnsafeMap):
        parallelz.map(lambda each: each.random(), [rng] * 4, priority=id)


@pytest.mark.parametrize("ordered", [False, True])
@pytest.mark.parametrize("limit", [1, 2, 11])
def test_max_outstanding_asks_for_an_item_only_after_a_result(limit, ordered, two_workers):
    handled, seen = [], []

    def ask():
        for item in range(40):
            seen.append(len(handled))
            yield item

    more = {"ordered": ordered, "max_outstanding": limit}
    for result in parallelz.imap(abs, ask(), **more, **two_workers):
        handled.append(result)  # noqa: PERF402 - the input looks at the list
    assert sorted(handled) == [*range(40)]
    assert all(count > item - limit for item, count in enumerate(seen))
    assert seen[0] == 0


def test_a_failed_result_among_the_items_spares_the_rest_of_its_chunk(block, block_client):
    view = block_client.load_balanced_view()
    items = [view.apply_async(operator.truediv, -4, each) for each in (1, 0, 2, 4)]
    first, failed, *others = parallelz.map(
        abs, items, chunksize=2, return_exceptions=True, priority=lambda _: 1, progress=False
    )
    assert [first, *others] == [4, 2, 1]
    assert "ZeroDivisionError" in str(failed)


def test_max_outstanding_holds_behind_a_slow_item_and_0_is_no_limit(two_workers):
    def count_read(limit):
        items = iter([0.3, *[0] * 99])
        with parallelz.imap(time.sleep, items, max_outstanding=limit, **two_workers) as results:
            next(results)
            return 100 - operator.length_hint(items)

    assert count_read(3) == 3
    assert count_read(0) == 100


@pytest.mark.parametrize("value", [-1, 1.5, "many", None])
def test_a_bad_max_outstanding(value):
    with pytest.raises(ValueError, match="max_outstanding must be 'auto', a count, or 0"):
        parallelz.imap(abs, [1], max_outstanding=value)


def test_optuna_asks_with_all_but_the_running_trials_told(two_workers):
    optuna = pytest.importorskip("optuna")
    study = optuna.create_study(sampler=optuna.samplers.TPESampler(n_startup_trials=4, seed=1))
    untold = []

    def trials():
        for _ in range(12):
            untold.append(len(study.get_trials(states=[optuna.trial.TrialState.RUNNING])))
            trial = study.ask()
            yield trial.number, trial.suggest_float("x", -10, 10)

    def loss(trial):
        return trial[0], (trial[1] - 2) ** 2

    more = {"ordered": False, "max_outstanding": 2}
    for number, value in parallelz.imap(loss, trials(), **more, **two_workers):
        study.tell(number, value)
    assert max(untold) == 1
    assert [k.value for k in study.trials] == [(k.params["x"] - 2) ** 2 for k in study.trials]
    assert len(study.trials) == 12
