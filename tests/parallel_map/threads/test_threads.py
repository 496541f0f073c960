"""`parallelz.map` and `imap` with ``context="threads"``, inside the process of the tests."""

import bdb
import contextvars
import dataclasses
import decimal
import itertools
import random
import sqlite3
import threading
import time
import traceback
import weakref
from functools import partial

import numpy as np
import pytest

import parallelz
from parallelz.parallel_map import window
from parallelz.parallel_map.threads import crew, display
from parallelz.parallel_map.threads.items import Items
from parallelz.system.machine.cores import cores

TIMEOUT_S = 60

tmap = partial(parallelz.map, context="threads", progress=False)
timap = partial(parallelz.imap, context="threads", progress=False)

both_sizes = pytest.mark.parametrize("n", [1, 4])


def our_threads():
    return [each for each in threading.enumerate() if each.name.startswith("parallelz-map")]


@pytest.fixture
def ending(monkeypatch):
    """Return an event that is set once a map has decided to start no further item."""
    event, end = threading.Event(), Items.end
    monkeypatch.setattr(Items, "end", lambda self: (end(self), event.set()))
    return event


class Service:
    def __init__(self):
        self.lock, self.asked = threading.Lock(), []

    def ask(self, question):
        with self.lock:
            self.asked.append(question)
        return self


@both_sizes
def test_tasks_use_the_objects_of_the_program(n):
    service, filled = Service(), {}
    assert all(each is service for each in tmap(service.ask, range(50), n=n))
    assert sorted(service.asked) == [*range(50)]
    assert tmap(lambda key, value: filled.update({key: value}), "ab", [1, 2], n=n) == [None] * 2
    assert filled == {"a": 1, "b": 2}
    assert not our_threads()


@pytest.mark.parametrize("n", [12, None])
def test_n_items_run_at_once(n):
    count = n or min(32, cores() + 4)
    barrier = threading.Barrier(count, timeout=TIMEOUT_S)
    idents = tmap(lambda _: (barrier.wait(), threading.get_ident())[1], range(3 * count), n=n)
    assert len(set(idents)) == count


def test_one_worker_is_the_plain_loop():
    database, events = sqlite3.connect(":memory:"), []  # it refuses other threads

    def select(x):
        events.append(f"run {x}")
        return database.execute("select ?", (x,)).fetchone()[0]

    for value in timap(select, (events.append(f"read {x}") or x for x in (1, 2)), n=1):
        events.append(f"got {value}")  # noqa: PERF401
    database.close()
    assert events == ["read 1", "run 1", "got 1", "read 2", "run 2", "got 2"]


@dataclasses.dataclass(frozen=True)
class FrozenError(Exception):
    code: int


@both_sizes
@pytest.mark.parametrize("kind", [KeyError, StopIteration, SystemExit, FrozenError])
def test_an_error_is_the_original_with_its_item_and_the_results(n, kind):
    error = kind(7)

    def fit(star):
        if star == "Vega":
            raise error
        return len(star)

    with pytest.raises(kind) as caught:
        tmap(fit, ["Sirius", "Rigel", "Vega"], n=n)
    assert caught.value is error
    assert "Arguments of item 2: 'Vega'" in error.__notes__
    assert [*traceback.walk_tb(error.__traceback__)][-1][0].f_locals["star"] == "Vega"
    assert (
        error.results == {0: 6, 1: 5} if n == 1 else error.results.items() <= {(0, 6), (1, 5)}
    )


@both_sizes
def test_a_frozen_error_is_the_original_in_a_seeded_map(n):
    def fail(code):
        raise FrozenError(code)

    assert tmap(fail, [7], n=n, seed=1, return_exceptions=True) == [FrozenError(7)]


def test_an_error_starts_no_item_but_keeps_the_running_ones(monkeypatch, capsys):
    monkeypatch.setattr(crew, "PATIENCE_S", 0)
    started, is_running, is_told = [], threading.Event(), threading.Event()
    explain = crew.ThreadGroup._explain_wait
    monkeypatch.setattr(
        crew.ThreadGroup, "_explain_wait", lambda self: (explain(self), is_told.set())
    )

    def ask(number):
        started.append(number)
        if number == 0:
            assert is_running.wait(TIMEOUT_S)
            raise ConnectionError("refused")
        is_running.set()
        return is_told.wait(TIMEOUT_S)

    with pytest.raises(ConnectionError) as caught:
        tmap(ask, range(100), n=2)
    assert (sorted(started), caught.value.results) == ([0, 1], {1: True})
    said = capsys.readouterr().err
    assert (
        "Item 0 has failed: ConnectionError: refused. The map waits for 1 running item" in said
    )
    assert not our_threads()


@both_sizes
def test_each_attempt_has_the_same_random_numbers_and_a_longer_delay(n):
    attempts = []

    def flaky(_):
        attempts.append((time.monotonic(), parallelz.rng().random()))
        raise TimeoutError

    [error] = tmap(flaky, [0], n=n, retries=2, retry_delay=0.02, seed=1, return_exceptions=True)
    times, numbers = zip(*attempts, strict=True)
    assert (type(error), len(times), len(set(numbers))) == (TimeoutError, 3, 1)
    assert times[2] - times[0] >= 0.045


def test_leaving_the_loop_ends_the_wait_for_a_retry():
    has_failed = threading.Event()

    def fail(_):
        has_failed.set()
        raise ConnectionError

    with timap(fail, [0], retries=1, retry_delay=10_000):
        assert has_failed.wait(TIMEOUT_S)
    assert not our_threads()


@pytest.mark.parametrize("kind", [bdb.BdbQuit, KeyboardInterrupt])
def test_quitting_ends_a_map_that_goes_on_after_errors(kind):
    calls = []

    def stop(x):
        calls.append(x)
        raise kind

    with pytest.raises(kind):
        tmap(stop, range(3), n=1, retries=2, return_exceptions=True)
    assert calls == [0]


def test_the_bar_counts_failures_and_names_the_first(monkeypatch, capsys):
    monkeypatch.setattr(display, "PATIENCE_S", 0)
    monkeypatch.setattr(display, "PERIOD_S", 0)
    tmap(lambda x: 1 / x, [1, 0, 0], n=1, return_exceptions=True, progress=True, label="fits")
    said = capsys.readouterr().err
    assert said.count("failed for item 1 (0): ZeroDivisionError") == 1
    assert all(part in said.splitlines()[-1] for part in ("fits", "3/3", "2 failures"))


@both_sizes
def test_the_first_retry_is_shown_once_and_the_bar_counts_all(n, capsys):
    failed = set()

    def ask(x):
        if x not in failed:
            failed.add(x)
            raise ConnectionError("wrong key")

    tmap(ask, "ab", n=n, retries=1, retry_delay=3 * display.PERIOD_S, progress=True)
    said = capsys.readouterr().err
    assert said.count("ConnectionError: wrong key. It is tried again") == 1
    assert "2 retries" in said.splitlines()[-1]


def test_each_item_has_its_own_precision():
    all_set, before = threading.Barrier(2), decimal.getcontext().prec

    def third(digits):
        decimal.getcontext().prec = digits
        all_set.wait(TIMEOUT_S)
        return str(decimal.Decimal(1) / 3)

    assert tmap(third, [1, 2, 3, 4], n=2) == ["0.3", "0.33", "0.333", "0.3333"]
    assert decimal.getcontext().prec == before
    assert [*map(len, tmap(third, [1, 2, 3, before], n=2))] == [3, 4, 5, before + 2]


def test_a_precision_that_is_set_once_reaches_later_items_or_gets_a_warning():
    def third(is_first):
        if is_first:
            decimal.getcontext().prec = 2
        return str(decimal.Decimal(1) / 3)

    with decimal.localcontext():
        assert tmap(third, [True, False], n=1) == ["0.33", "0.33"]
    with pytest.warns(parallelz.CorrectnessWarning, match="item 0 has changed the precision"):
        tmap(third, [True, False], n=2)


def test_the_variable_for_cluster_options_is_ignored(monkeypatch):
    monkeypatch.setenv("PARALLELZ_MAP_OPTIONS", "not even JSON")
    assert tmap(abs, [-1], cache=False) == [1]


def test_a_misspelt_context_gets_the_right_spelling():
    with pytest.warns(parallelz.UsageWarning, match='Pass "threads" for threads'):
        parallelz.map(abs, [], context="threading")


@both_sizes
def test_seeds_give_the_documented_streams_also_in_nested_maps(n):
    def draw(_):
        first = parallelz.rng().random()
        time.sleep(0.001)  # while others draw
        inner = tmap(lambda _: parallelz.rng().random(), range(2), n=n)
        return [first, parallelz.rng().random()], inner

    streams = map(np.random.default_rng, np.random.SeedSequence(9).spawn(8))
    values = tmap(draw, range(8), seed=9, n=n)
    assert [own for own, _ in values] == [each.random(2).tolist() for each in streams]
    assert len({number for _, inner in values for number in inner}) == 16
    assert [*timap(draw, range(8), seed=9, n=5 - n)] == values


@pytest.mark.parametrize("draw", [random.random, np.random.rand])
def test_global_generators_are_seeded_for_one_worker_and_warned_of_for_more(draw):
    before = random.getstate(), np.random.get_state()[1].tolist()
    first, second = (tmap(lambda _: draw(), range(3), seed=2, n=1) for _ in range(2))
    assert (first, len(set(first))) == (second, 3)
    assert (random.getstate(), np.random.get_state()[1].tolist()) == before
    with pytest.warns(parallelz.CorrectnessWarning, match=r"Draw from parallelz\.rng"):
        tmap(lambda _: draw(), range(3), seed=2, n=2)


def test_check_shares_the_client_and_finds_shared_state(capsys):
    def ask(service, x):
        service.ask(x)
        return parallelz.rng().random() / x

    tmap(partial(ask, Service()), [0, 1], check=2, seed=1, return_exceptions=True)
    assert "agrees with plain calls for 2 items" in capsys.readouterr().err
    seen = set()
    with pytest.warns(parallelz.CorrectnessWarning, match="an object that they share"):
        tmap(lambda x: seen.add(x) or len(seen), range(3), check=True, seed=1, n=1)


@both_sizes
def test_each_item_has_a_copy_of_the_context(n):
    name = contextvars.ContextVar("name")
    name.set("night")
    assert tmap(lambda x: (name.get(), name.set(x))[0], range(20), n=n) == ["night"] * 20
    assert name.get() == "night"


@pytest.mark.slow
def test_threads_have_the_configuration_of_scikit_learn():
    sklearn = pytest.importorskip("sklearn")
    with sklearn.config_context(assume_finite=True):
        assert tmap(lambda _: sklearn.get_config()["assume_finite"], range(4)) == [True] * 4


@pytest.mark.slow
def test_threads_have_the_gradient_mode_of_torch():
    torch = pytest.importorskip("torch")
    weight = torch.ones(1, requires_grad=True)

    def modes():
        return {*tmap(lambda x: ((y := weight * x).requires_grad, y.is_inference()), range(4))}

    assert modes() == {(True, False)}
    with torch.no_grad():
        assert modes() == {(False, False)}
    with torch.inference_mode():
        assert modes() == {(False, True)}
    with pytest.warns(parallelz.CorrectnessWarning, match="drawn from torch"):
        tmap(torch.rand, [1, 1], seed=1)


def test_imap_starts_at_the_call_and_ends_with_its_last_result():
    has_started = threading.Event()
    results = timap(lambda x: has_started.set() or x, [1, 2])
    assert has_started.wait(TIMEOUT_S)
    assert [next(results), next(results)] == [1, 2]
    assert not our_threads()


@pytest.mark.parametrize("ordered", [True, False])
def test_endless_input_holds_few_items_and_results(ordered):
    class Part:
        pass

    alive = weakref.WeakSet()

    def new(*_):
        alive.add(part := Part())
        return part

    with timap(new, map(new, itertools.count()), n=2, ordered=ordered) as results:
        most = max(len(alive) for _ in itertools.islice(results, 1000))
    assert most < 200  # some 20, but free-threaded Python frees objects a little later
    assert not our_threads()


@pytest.mark.parametrize("ordered", [True, False])
def test_other_items_pass_a_slow_one(ordered):
    last_has_run = threading.Event()

    def work(x):
        if x == 99:
            last_has_run.set()
        return x if x or last_has_run.wait(TIMEOUT_S) else "held up"

    values = [*timap(work, range(100), n=2, ordered=ordered)]
    assert (values if ordered else sorted(values)) == [*range(100)]
    assert (values[0] == 0) == ordered


@both_sizes
def test_imap_yields_the_results_before_an_error_of_a_task_or_of_the_input(n):
    for f, items in [(lambda x: 6 // x, [1, 2, 0, 3]), (abs, (6 // x for x in (1, 2, 0, 3)))]:
        got = []
        with pytest.raises(ZeroDivisionError):
            got.extend(timap(f, items, n=n))
        assert got == [6, 3]
    with pytest.raises(ValueError, match="longer"):
        [*timap(pow, [1], iter([1, 2]), strict=True, n=n)]


def test_a_slow_input_does_not_hold_up_results():
    read = []

    def arrivals():
        for number in itertools.count():
            time.sleep(2 * window.SLOW_INPUT_S)
            yield read.append(number)

    with timap(bool, arrivals(), n=100) as results:
        next(results)
    assert len(read) < 100 * window.AHEAD_PER_WORKER


def test_a_generator_that_refills_its_item_is_safe_in_map_and_warned_of_in_imap():
    row = [0]
    assert tmap(sum, (row for row[0] in range(3))) == [0, 1, 2]
    with pytest.warns(parallelz.CorrectnessWarning, match="Yield a copy"):
        [*timap(sum, (row for row[0] in range(3)))]


def test_a_thread_that_cannot_get_its_settings_ends_the_map(monkeypatch):
    monkeypatch.setattr(crew.ThreadSettings, "applied", lambda _: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        tmap(abs, range(9))


def test_a_loop_may_append_to_one_of_two_lists():
    items = [1]
    for each in timap(max, items, [0] * 9, strict=False):
        if each < 5:
            items.append(each + 1)  # noqa: PERF401
    assert items == [1, 2, 3, 4, 5]
