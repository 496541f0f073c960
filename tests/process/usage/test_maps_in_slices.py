"""The items of a map travel by slices, and each keeps all that is promised of a single task."""

from __future__ import annotations

import gc
import os
import random
import sys
import threading
import time
import weakref
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from fractions import Fraction
from functools import partial
from operator import attrgetter
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest import mock

import psutil
import pytest
from helpers_controllers import wait_for
from helpers_gate import note_start, starts_in, wait_at
from helpers_postgres import PostgresServer, new_database
from helpers_variants import extended

from parallelz import (
    Client,
    Cluster,
    EngineError,
    LoadBalancedView,
    Reference,
    RemoteError,
    SerializationError,
    TaskAborted,
    settings,
)
from parallelz.launch import cluster_file
from parallelz.protocol.items import ITEM_BYTES_MAX, SLICE_COUNT_MAX
from parallelz.protocol.slices import RANGE_NUMBER_MAX
from parallelz.store.record import RECORD_BYTES_MAX
from parallelz.transport.arena import Arena

np = pytest.importorskip("numpy")

pytestmark = [
    pytest.mark.process,
    pytest.mark.filterwarnings("ignore:the controller has not answered:UserWarning"),
]

TIMEOUT_S = 60
COUNT = 120
ARRAY_LENGTH = 10_000  # 80 kB, so each item is a frame


class Kind(NamedTuple):
    """A kind of data that stands for numbers, in arguments and in results."""

    wrap: Callable[[int], Any]
    unwrap: Callable[[Any], int]
    is_range: bool = False

    def items(self, count: int = COUNT) -> Sequence[Any]:
        return range(count) if self.is_range else [*map(self.wrap, range(count))]

    def numbers(self, values: Any) -> list[Any]:
        """Return the number of each value, and the type of each error."""
        return [type(v) if isinstance(v, BaseException) else self.unwrap(v) for v in values]

    def task(self, action: Callable[[int], object] = abs) -> Callable[[Any], Any]:
        """Return a function that calls `action` with the number of its item, and negates it."""
        wrap, unwrap, _ = self

        def negate(item):
            action(number := unwrap(item))
            return wrap(-number)

        return negate


def negated(count: int = COUNT, **instead: Any) -> list[Any]:
    """Return the numbers that `Kind.task` gives; ``at_3=x`` replaces the one at index 3."""
    return [instead.get(f"at_{number}", -number) for number in range(count)]


def _kinds() -> dict[str, Kind]:
    class Point:  # it cannot be imported, like a class of a script
        def __init__(self, number):
            self.number = number

    def from_array(array):
        assert array.shape == (ARRAY_LENGTH,)
        assert (array == array[0]).all()
        return int(array[0])

    return {
        "numbers": Kind(float, int),
        "range": Kind(int, int, is_range=True),
        "objects": Kind(Point, lambda point: point.number),
        "texts": Kind(lambda number: Point(f"{number:4000}"), lambda point: int(point.number)),
        "arrays": Kind(lambda number: np.full(ARRAY_LENGTH, float(number)), from_array),
    }


KINDS = _kinds()


@pytest.fixture(params=KINDS)
def kind(request: pytest.FixtureRequest) -> Kind:
    return KINDS[request.param]


def check_history(rc: Client, kind: Kind, task_ids: list[str]) -> None:
    """Check that a client that has not submitted these tasks can read and repeat them."""
    assert kind.numbers(rc.get_result(task_ids).get(TIMEOUT_S)) == negated(len(task_ids))
    assert kind.unwrap(rc.get_result(task_ids[-7]).get(TIMEOUT_S)) == 7 - len(task_ids)
    again = rc.resubmit(task_ids[50:60])
    assert kind.numbers(again.get(TIMEOUT_S)) == negated(60)[50:]


# -- what each item has for itself ---------------------------------------------------------


def test_each_item_has_its_id_times_and_record(
    rc: Client, lv: LoadBalancedView, kind: Kind
) -> None:
    result = lv.map_async(
        kind.task(lambda number: number == 70 and time.sleep(0.02)), kind.items()
    )
    assert kind.numbers(result.get(TIMEOUT_S)) == negated()
    assert kind.numbers(result) == negated()
    assert len(set(result.msg_ids)) == COUNT
    tasks = result.metadata
    assert [task["msg_id"] for task in tasks] == result.msg_ids
    durations_s = [(task["completed"] - task["started"]).total_seconds() for task in tasks]
    assert min(durations_s) >= 0
    assert durations_s[70] >= 0.019
    keys = ["msg_id", "status", "engine_id", "started", "completed"]
    records = rc.db_query({"msg_id": {"$in": result.msg_ids}}, keys)
    assert [record["msg_id"] for record in records] == result.msg_ids
    for record, task in zip(records, tasks, strict=True):
        assert (record["status"], record["engine_id"]) == ("ok", task["engine_id"])
        for key in ("started", "completed"):
            assert abs((record[key] - task[key]).total_seconds()) < 1e-5


def test_output_and_errors_belong_to_their_item(lv: LoadBalancedView, kind: Kind) -> None:
    def action(number):
        if number in (40, 41, 90):
            sys.stdout.write(f"at {number}")
        if number in (41, 77):
            raise KeyError(number)

    result = lv.map_async(kind.task(action), kind.items())
    values = result.get(TIMEOUT_S, return_exceptions=True)
    failed = {n: value.args for n, value in enumerate(values) if isinstance(value, KeyError)}
    assert failed == {41: (41,), 77: (77,)}
    assert kind.numbers(values[78:]) == negated()[78:]
    printed = {number: text for number, text in enumerate(result.stdout) if text}
    assert printed == {40: "at 40", 41: "at 41", 90: "at 90"}
    assert "batch_runner" not in values[77].traceback


@pytest.mark.parametrize("error", [KeyError, StopIteration])
def test_an_iterator_continues_after_a_failed_item(lv: LoadBalancedView, error: type) -> None:
    def refuse_zero(number):
        if not number:
            raise error("zero")
        return number

    values = iter(lv.map_async(refuse_zero, range(-3, 4)))
    assert [next(values) for _ in range(3)] == [-3, -2, -1]
    with pytest.raises(RemoteError, match="zero"):
        next(values)
    assert list(values) == [1, 2, 3]


@pytest.mark.parametrize("padding", [0, 8 * ARRAY_LENGTH])
def test_an_item_that_cannot_be_unpickled_fails_alone(
    lv: LoadBalancedView, padding: int
) -> None:
    class Fragile:
        def __init__(self, number, bad_number):
            self.number, self.bad_number, self.padding = number, bad_number, bytes(padding)

        def __setstate__(self, state):
            vars(self).update(state)
            if self.number == self.bad_number:
                raise OSError("broken")

    items = [Fragile(number, 60) for number in range(COUNT)]
    result = lv.map_async(lambda item: Fragile(item.number, 90), items)
    values = result.get(TIMEOUT_S, return_exceptions=True)
    assert isinstance(values.pop(90), SerializationError)
    assert isinstance(values.pop(60), OSError)
    assert [value.number for value in values] == [n for n in range(COUNT) if n not in (60, 90)]


def test_a_result_that_cannot_be_pickled_fails_alone(lv: LoadBalancedView) -> None:
    result = lv.map_async(lambda n: [n, threading.Lock() if n == 70 else None], range(COUNT))
    values = result.get(TIMEOUT_S, return_exceptions=True)
    assert isinstance(values.pop(70), Exception)
    assert values == [[number, None] for number in range(COUNT) if number != 70]


def test_only_the_item_that_failed_is_retried(
    lv: LoadBalancedView, kind: Kind, tmp_path: Path
) -> None:
    log = tmp_path / "starts"

    def action(number):
        note_start(log, number)
        if number == 70 and starts_in(log)[number] == 1:
            raise OSError

    lv.retries = 1
    result = lv.map_async(kind.task(action), kind.items())
    assert kind.numbers(result.get(TIMEOUT_S)) == negated()
    assert starts_in(log) == Counter([*range(COUNT), 70])


def test_single_items_can_be_aborted_and_cancelled(
    rc: Client, lv: LoadBalancedView, kind: Kind, tmp_path: Path
) -> None:
    log, gate = tmp_path / "starts", tmp_path / "gate"

    def action(number):
        note_start(log, number)
        if number >= 60:
            wait_at(gate)

    result = lv.map_async(kind.task(action), kind.items())
    wait_for(lambda: sum(number >= 60 for number in starts_in(log)) == 2)
    running = max(starts_in(log))
    waiting = max(set(range(COUNT)) - set(starts_in(log)))
    rc.abort(result.msg_ids[waiting], block=True)
    rc.cancel(result.msg_ids[running])
    assert rc.wait(result.msg_ids[running], TIMEOUT_S)
    gate.touch()
    numbers = kind.numbers(result.get(TIMEOUT_S, return_exceptions=True))
    assert numbers[waiting] is TaskAborted
    assert issubclass(numbers[running], BaseException)
    assert {n for n, value in enumerate(numbers) if value != -n} == {running, waiting}
    assert starts_in(log) == Counter(set(range(COUNT)) - {waiting})


def test_many_small_results_reach_the_client_and_the_history(rc: Client) -> None:
    kind, count = KINDS["objects"], 20_000
    result = rc.load_balanced_view().map_async(kind.task(), kind.items(count))
    assert kind.numbers(result.get(TIMEOUT_S)) == negated(count)
    task_ids = result.msg_ids[::97]
    del result  # so that only the history has them
    gc.collect()
    recorded = rc.get_result(task_ids).get(TIMEOUT_S)
    assert kind.numbers(recorded) == negated(count)[::97]


@pytest.mark.parametrize("chunksize", [1, 2])
def test_a_generator_may_refill_one_array(lv: LoadBalancedView, chunksize: int) -> None:
    def filled():
        array = np.zeros(1)
        for number in range(5):
            array[0] = number
            yield array

    for run in (lv.map_sync, lv.imap, lv.executor.map):
        assert [*run(sum, filled(), chunksize=chunksize)] == [0, 1, 2, 3, 4]


@pytest.mark.parametrize("given", [list, iter])
@pytest.mark.parametrize("way", ["map_sync", "imap", "executor.map"])
def test_a_random_generator_that_comes_again_much_later_causes_a_warning(lv, way, given):
    generators = [np.random.default_rng(seed) for seed in range(SLICE_COUNT_MAX + 100)]
    with pytest.warns(UserWarning, match="same random generator"):
        list(attrgetter(way)(lv)(lambda rng: rng.random(), given([*generators, generators[0]])))


@pytest.mark.parametrize("way", ["map_sync", "imap", "executor.map"])
def test_new_random_generators_with_one_seed_cause_no_warning(lv, way) -> None:
    generators = (np.random.default_rng(0) for _ in range(3000))  # which reuse addresses
    drawn = list(attrgetter(way)(lv)(lambda rng: rng.random(), generators))
    assert drawn == [np.random.default_rng(0).random()] * 3000


def test_a_second_map_over_random_generators_warns_unless_they_have_moved_on(lv) -> None:
    generators = np.random.default_rng(0).spawn(40)
    first = lv.map_sync(lambda rng: rng.random(), generators)
    with pytest.warns(UserWarning, match="same random generator"):
        assert lv.map_sync(lambda rng: rng.random(), generators) == first
    assert [rng.random() for rng in generators] == first
    assert set(lv.map_sync(lambda rng: rng.random(), generators)).isdisjoint(first)


def test_the_client_lets_go_of_a_random_generator_that_the_program_drops(lv) -> None:
    generators = [random.Random(seed) for seed in range(40)]
    references = [*map(weakref.ref, generators)]
    lv.map_sync(lambda rng: rng.random(), generators)
    del generators
    assert not any(reference() for reference in references)


def test_a_map_that_could_not_be_sent_may_be_repeated_with_its_random_generators(lv) -> None:
    generators = np.random.default_rng(0).spawn(3 * SLICE_COUNT_MAX)
    with pytest.raises(SerializationError):
        lv.map_sync(lambda rng: rng.random(), [*generators, threading.Lock()])
    assert len(set(lv.map_sync(lambda rng: rng.random(), generators))) == len(generators)


def test_random_generators_of_the_programs_own_classes_count(lv) -> None:
    class Dice(random.Random):
        pass

    class LoadedDice(Dice):
        pass

    class Bits(np.random.PCG64):
        pass

    for make in (Dice, LoadedDice, lambda seed: np.random.Generator(Bits(seed))):
        generators = [*map(make, range(4))]
        with pytest.warns(UserWarning, match="same random generator"):
            lv.map_sync(lambda rng: rng.random(), [generators[0], *generators])
        with pytest.warns(UserWarning, match="same random generator"):
            lv.map_sync(lambda rng: rng.random(), generators[1:])
        assert len(set(lv.map_sync(lambda rng: rng.random(), [*map(make, range(4))]))) == 4


@pytest.mark.parametrize("nbytes", [200_000, 2 * ITEM_BYTES_MAX])
def test_a_repeated_random_generator_causes_a_warning_beside_large_items(lv, nbytes) -> None:
    generators = [np.random.default_rng(seed) for seed in range(40)]
    data = [bytes([number]) * 200_000 for number in range(40)]
    with pytest.warns(UserWarning, match="same random generator"):
        lv.map_sync(
            lambda rng, _: rng.random(), [*generators, generators[0]], [*data, bytes(nbytes)]
        )


def test_a_generator_that_changes_what_tasks_read_causes_a_warning(lv: LoadBalancedView):
    scale = 9

    def items():
        nonlocal scale
        for number in range(3):
            scale = number
            yield number

    for run in (lv.map_sync, lv.imap, lv.executor.map):
        with pytest.warns(UserWarning, match="scale has changed"):
            [*run(lambda item: item * scale, items())]


def test_items_keep_their_classes_between_others_that_need_none(lv: LoadBalancedView) -> None:
    class KeywordOnly:  # which needs another protocol
        def __new__(cls, *, a):
            return super().__new__(cls)

        def __getnewargs_ex__(self):
            return (), {"a": 1}

    fractions = [Fraction(number, 7) for number in range(40)]
    items = [None] * 30 + fractions + [KeywordOnly(a=1)]
    assert lv.map_sync(repr, items)[30:70] == [*map(repr, fractions)]


@pytest.mark.parametrize("first", [True, lambda: 1], ids=["slices", "single tasks"])
def test_the_collector_runs_while_a_map_reads_a_lazy_sequence(lv: LoadBalancedView, first):
    class Loader:
        def __len__(self):
            return 3000

        def __iter__(self):
            return (gc.isenabled() if number else first for number in range(3000))

    assert all(lv.map_sync(bool, Loader()))


def test_no_item_shares_an_object_with_another(lv: LoadBalancedView) -> None:
    def grow(numbers, point, kept=[]):  # noqa: B006 - the same result for every item
        numbers.append(0)
        point.number += 1
        return len(numbers), point.number, kept

    results = lv.map_sync(grow, [[]] * COUNT, [KINDS["objects"].wrap(0)] * COUNT)
    assert results == [(1, 1, [])] * COUNT
    assert len({id(kept) for _, _, kept in results}) == COUNT


@pytest.mark.parametrize("length", [10, ARRAY_LENGTH])
def test_a_reused_result_is_sent_as_it_was_when_its_task_ended(
    lv: LoadBalancedView, length: int
) -> None:
    def fill(number, array=np.zeros(length)):  # noqa: B008 - the same for every item
        kept = vars(sys).setdefault(f"array_{length}", array.copy())
        kept[:] = number
        return kept

    results = lv.map_sync(fill, range(COUNT))
    assert [{*array} for array in results] == [{number} for number in range(COUNT)]


@pytest.mark.parametrize("length", [10, ARRAY_LENGTH])
def test_arrays_of_items_are_writable_like_those_of_single_calls(
    lv: LoadBalancedView, length: int
) -> None:
    def look(array, inner):
        return array.flags.writeable, inner["a"].flags.writeable, array.flags.aligned

    def make(length):
        return np.ones(length) if length % 2 else {"a": np.ones(length)}

    array, inner = np.ones(length), {"a": np.ones(length)}
    assert {*lv.map_sync(look, [array] * 50, [inner] * 50)} == {
        lv.apply_sync(look, array, inner)
    }
    single = look(lv.apply_sync(make, length + 1), lv.apply_sync(make, length))
    made = lv.map_sync(make, [length + 1, length] * 25)
    assert {*map(look, made[::2], made[1::2])} == {single}


def test_items_of_all_kinds_can_be_mixed(rc: Client, lv: LoadBalancedView) -> None:
    rc[:].push({"known": 5}, block=True)
    for kinds in ([*KINDS.values()], [KINDS["numbers"], KINDS["objects"]]):
        items = [kinds[n % len(kinds)].wrap(n) for n in range(COUNT)]
        *values, known = lv.map_sync(lambda item: item, [*items, Reference("known")])
        assert [kinds[n % len(kinds)].unwrap(v) for n, v in enumerate(values)] == [
            *range(COUNT)
        ]
        assert ([*map(type, values)], known) == ([*map(type, items)], 5)


@pytest.mark.parametrize(
    "numbers",
    [
        range(0),
        range(1),
        range(3000, -3000, -5),
        range(RANGE_NUMBER_MAX - 10, RANGE_NUMBER_MAX, 3),
        range(-RANGE_NUMBER_MAX, RANGE_NUMBER_MAX, RANGE_NUMBER_MAX // 2),
        range(10**30, 10**30 + 5),
    ],
    ids=str,
)
def test_any_range_can_be_mapped(lv: LoadBalancedView, numbers: range) -> None:
    assert lv.map_sync(repr, numbers) == [*map(repr, numbers)]


def test_an_item_can_be_the_argument_of_another_task(lv: LoadBalancedView, kind: Kind) -> None:
    result = lv.map_async(kind.task(), kind.items())
    early = lv.apply_async(kind.unwrap, result.split()[-1])
    result.wait(TIMEOUT_S)
    late = lv.apply_async(kind.unwrap, result.split()[-2])
    assert (early.get(TIMEOUT_S), late.get(TIMEOUT_S)) == (1 - COUNT, 2 - COUNT)


def test_long_items_after_short_ones_spread_over_all_engines(
    lv: LoadBalancedView, kind: Kind, tmp_path: Path
) -> None:
    def meet(number):  # each of the last two ends only if the other runs, too
        if number >= COUNT - 2:
            (tmp_path / str(number)).touch()
            wait_at(tmp_path / str(2 * COUNT - 3 - number))

    result = lv.map_async(kind.task(meet), kind.items())
    assert kind.numbers(result.get(TIMEOUT_S)) == negated()


def test_results_do_not_wait_for_a_long_item_in_their_slice(
    lv: LoadBalancedView, kind: Kind, tmp_path: Path
) -> None:
    gate = tmp_path / "gate"
    result = lv.map_async(
        kind.task(lambda number: number == 90 and wait_at(gate)), kind.items()
    )
    wait_for(lambda: result.progress == COUNT - 1)
    gate.touch()
    assert kind.numbers(result.get(TIMEOUT_S)) == negated()


# -- while a map is being submitted --------------------------------------------------------


def test_an_item_that_cannot_be_pickled_cancels_the_slices_that_have_left(
    rc: Client, lv: LoadBalancedView, tmp_path: Path
) -> None:
    items = [*range(SLICE_COUNT_MAX + 5), threading.Lock()]
    with pytest.raises(SerializationError, match=str(len(items) - 1)) as caught:
        lv.map_async(lambda item: wait_at(tmp_path / "never"), items)
    assert "cancelled" in "".join(caught.value.__notes__)
    assert rc.wait(timeout=TIMEOUT_S)
    assert lv.map_sync(abs, range(-3, 0)) == [3, 2, 1]


def test_a_failure_stops_all_parts_of_a_map_that_fails_fast(
    rc: Client, lv: LoadBalancedView, tmp_path: Path
) -> None:
    gate = tmp_path / "gate"

    def items() -> Iterator[int]:
        yield from range(SLICE_COUNT_MAX + 1)
        lv.apply_async(abs, 0)  # so the ids of the map have a gap
        yield from range(SLICE_COUNT_MAX + 1, 3 * SLICE_COUNT_MAX)

    def fail_first(number):
        wait_at(tmp_path / "never" if number else gate)
        raise KeyError(number)

    result = lv.map_async(fail_first, items(), fail_fast=True)
    gate.touch()
    with pytest.raises(KeyError):
        result.get(TIMEOUT_S)
    assert rc.wait(timeout=TIMEOUT_S)


def test_an_iterable_that_raises_cancels_the_slices_that_have_left(
    rc: Client, lv: LoadBalancedView, tmp_path: Path
) -> None:
    items = (1 // (SLICE_COUNT_MAX + 5 - number) for number in range(2 * SLICE_COUNT_MAX))
    with pytest.raises(ZeroDivisionError):
        lv.map_async(lambda item: wait_at(tmp_path / "never"), items)
    assert rc.wait(timeout=TIMEOUT_S)
    assert not rc.outstanding


def test_another_thread_can_submit_between_two_slices(rc: Client, lv: LoadBalancedView) -> None:
    count, others = 2 * SLICE_COUNT_MAX + 10, []

    def items() -> Iterator[int]:
        for number in range(count):
            if number % SLICE_COUNT_MAX == 5:
                others.append(pool.submit(lv.map_async, abs, [-number] * 5).result())
                assert rc.wait(timeout=TIMEOUT_S)
            yield number

    with ThreadPoolExecutor(1) as pool:
        result = lv.map_async(lambda number: -number, items())
    assert result.get(TIMEOUT_S) == list(result) == negated(count)
    assert (len(result), result.progress, result[-1]) == (count, count, 1 - count)
    assert [other.get(TIMEOUT_S) for other in others] == [[5] * 5, [1029] * 5, [2053] * 5]
    assert len({*result.msg_ids, *others[1].msg_ids}) == count + 5
    assert not rc.outstanding


# -- the history, other clients and shared memory ------------------------------------------


def test_another_client_can_read_and_repeat_items(
    lv: LoadBalancedView, kind: Kind, cluster_profile_dir: Path
) -> None:
    result = lv.map_async(kind.task(), kind.items())
    assert result.wait(TIMEOUT_S)
    with Client(profile_dir=cluster_profile_dir) as other:
        check_history(other, kind, result.msg_ids)


def test_a_map_outlives_its_client(
    rc: Client, kind: Kind, cluster_profile_dir: Path, tmp_path: Path
) -> None:
    gate = tmp_path / "gate"
    with Client(profile_dir=cluster_profile_dir) as leaving:
        task = kind.task(lambda number: wait_at(gate))
        task_ids = leaving.load_balanced_view().map_async(task, kind.items()).msg_ids
    gate.touch()
    check_history(rc, kind, task_ids)


def burst(client: Client, gate: Path) -> list[str]:
    """Submit single calls with arrays, each with its own label, that wait at a gate."""
    kind, view = KINDS["arrays"], client.load_balanced_view()
    task, reused, task_ids = kind.task(lambda _: wait_at(gate)), kind.wrap(0), []
    for number in range(COUNT):
        reused[:] = number
        with view.temp_flags(label=f"call {number // 20 or number}"):
            task_ids += view.apply_async(task, reused).msg_ids
    return task_ids


def test_the_calls_of_a_burst_outlive_their_client(
    rc: Client, cluster_profile_dir: Path, tmp_path: Path
) -> None:
    with Client(profile_dir=cluster_profile_dir) as leaving:
        task_ids = burst(leaving, tmp_path / "gate")
    (tmp_path / "gate").touch()
    check_history(rc, KINDS["arrays"], task_ids)
    records = rc.db_query({"msg_id": {"$in": task_ids}}, ["label", "submitted"])
    assert [k["label"] for k in records] == [f"call {n // 20 or n}" for n in range(COUNT)]
    assert len({record["submitted"] for record in records}) == COUNT


@pytest.mark.linux(reason="it uses /dev/shm")
def test_slow_calls_among_quick_ones_hold_few_files(
    rc: Client, cluster_profile_dir: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("parallelz.client.wire.connection.SPARE_SEGMENTS_COUNT", 2)
    with Client(profile_dir=cluster_profile_dir) as client:
        quick, slow, results = client.load_balanced_view(), client.load_balanced_view(), []
        slow.after = quick.apply_async(wait_at, tmp_path / "gate")
        before_count = psutil.Process().num_fds()
        for number in range(20):
            results.append(slow.apply_async(np.max, np.full(3000, number)))
            assert [quick.apply_sync(len, bytes(900_000)) for _ in range(4)] == [900_000] * 4
        assert psutil.Process().num_fds() - before_count < 12
        (tmp_path / "gate").touch()
        assert [result.get(TIMEOUT_S) for result in results] == [*range(20)]


def test_a_call_in_a_burst_gets_what_a_lone_call_gets(
    lv: LoadBalancedView, tmp_path: Path
) -> None:
    def described(*values):
        arrays = [getattr(each, "array", each) for each in values]
        facts = [(k.flags.writeable, k.flags.aligned) for k in arrays if hasattr(k, "flags")]
        return facts, [(type(each), np.array(each).tobytes()) for each in arrays]

    large, small = np.arange(5000.0), np.arange(3, dtype="i1")
    calls = [
        (small, large, SimpleNamespace(array=large + 1), SimpleNamespace(array=small + 1)),
        (np.asfortranarray(large.reshape(50, 100)), large[::2]),
        (bytes(range(256)) * 100, bytearray(b"x" * 20_000)),
        ("é" * 20_000,),
        ("x" * 20_000, large),
        (np.ones(ITEM_BYTES_MAX // 8 - 20),),
    ]
    alone = [lv.apply_sync(described, *call) for call in calls]
    waiting = lv.apply_async(wait_at, tmp_path / "gate")
    with mock.patch.object(Arena, "pack", autospec=True, side_effect=Arena.pack) as pack:
        together = [lv.apply_async(described, *call) for call in calls]
    assert pack.call_count >= len(calls) - 1  # the last may be too large for an item
    assert [each.get(TIMEOUT_S) for each in together] == alone
    (tmp_path / "gate").touch()
    assert waiting.wait(TIMEOUT_S)


@pytest.mark.linux(reason="it uses /dev/shm")
def test_shared_memory_is_given_back_while_the_results_are_kept(
    lv: LoadBalancedView, cluster_profile_dir: Path
) -> None:
    facts = cluster_file.read(settings.cluster_file(cluster_profile_dir, ""))
    directory = settings.shared_memory_dir(Path(facts.socket_dir))
    kind = KINDS["arrays"]
    gc.collect()
    result = lv.map_async(kind.task(), kind.items())
    assert result.wait(TIMEOUT_S)
    wait_for(lambda: not any(files for _, _, files in os.walk(directory)))
    assert kind.numbers(result.get()) == negated()


# -- processes that die --------------------------------------------------------------------


@pytest.fixture(
    params=[[*KINDS], *extended(["arrays"])], ids=["shared memory", "no shared memory"]
)
def kinds(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> dict[str, Kind]:
    if request.param == ["arrays"]:  # the others do not use shared memory anyway
        monkeypatch.setenv(settings.SHARED_MEMORY_VARIABLE, "0")
    return {name: KINDS[name] for name in request.param}


@pytest.fixture
def doomed(kinds: dict[str, Kind], tmp_path: Path) -> Iterator[tuple[Cluster, Client]]:
    cluster = Cluster(n=2, profile_dir=tmp_path / "profile")
    with cluster as rc:
        yield cluster, rc
        rc.cancel()


@pytest.mark.filterwarnings("ignore:tasks wait")  # both engines may be dead for a moment
def test_a_crash_costs_one_item(
    doomed: tuple[Cluster, Client], kinds: dict[str, Kind], tmp_path: Path
) -> None:
    _, rc = doomed

    def crash(log, number):
        note_start(log, number)
        if number == 100:
            psutil.Process().kill()

    for name, kind in kinds.items():
        task = kind.task(partial(crash, tmp_path / name))
        result = rc.load_balanced_view().map_async(task, kind.items())
        values = result.get(TIMEOUT_S, return_exceptions=True)
        assert kind.numbers(values) == negated(at_100=EngineError)
        assert starts_in(tmp_path / name) == Counter(range(COUNT))
        check_history(rc, kind, result.msg_ids[:100])


def test_maps_continue_after_the_controller_is_killed(
    doomed: tuple[Cluster, Client], kinds: dict[str, Kind], tmp_path: Path
) -> None:
    cluster, rc = doomed
    gate = tmp_path / "gate"

    def submit(client: Client, kind: Kind, log: Path) -> Any:
        def action(number):
            note_start(log, number)
            if number >= 60:
                wait_at(gate)

        return client.load_balanced_view().map_async(kind.task(action), kind.items())

    results = {name: submit(rc, kind, tmp_path / name) for name, kind in kinds.items()}
    arrays, count = KINDS["arrays"], RECORD_BYTES_MAX // (8 * ARRAY_LENGTH) + 50
    # The history lacks the last of these arguments, so the client must send them again.
    task = arrays.task(lambda number: wait_at(gate))
    too_large = rc.load_balanced_view().map_async(task, arrays.items(count))
    with cluster.connect_client_sync() as leaving:  # only the history has these afterwards
        left = {n: submit(leaving, k, tmp_path / f"left {n}").msg_ids for n, k in kinds.items()}
        singles = burst(leaving, gate)
    singles_of_present = burst(rc, gate)
    wait_for(lambda: any(result.progress for result in results.values()))
    psutil.Process(cluster.controller.pid).kill()
    gate.touch()
    assert arrays.numbers(too_large.get(TIMEOUT_S)) == negated(count)
    for task_ids in (singles, singles_of_present):
        assert arrays.numbers(rc.get_result(task_ids).get(TIMEOUT_S)) == negated()
    for name, kind in kinds.items():
        assert kind.numbers(results[name].get(TIMEOUT_S)) == negated()
        assert kind.numbers(rc.get_result(left[name]).get(TIMEOUT_S)) == negated()
        for log in (name, f"left {name}"):
            assert starts_in(tmp_path / log) == Counter(range(COUNT))


@pytest.mark.service
def test_postgresql_records_each_item(postgres_server: PostgresServer, tmp_path: Path) -> None:
    with new_database(postgres_server) as url:
        cluster = Cluster(n=1, profile_dir=tmp_path, store=url)
        with cluster as rc, cluster.connect_client_sync() as other:
            for kind in KINDS.values():
                result = rc.load_balanced_view().map_async(kind.task(), kind.items())
                assert result.wait(TIMEOUT_S)
                check_history(other, kind, result.msg_ids)
            task_ids = burst(rc, tmp_path / "gate")
            (tmp_path / "gate").touch()
            assert rc.wait(task_ids, TIMEOUT_S)
            check_history(other, KINDS["arrays"], task_ids)


def test_a_map_of_several_messages_is_whole_without_the_gil(
    lv: LoadBalancedView, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("parallelz.client.wire.outgoing.slicing.HAS_GIL", False)
    items = [bytes(100_000 * (number % 2)) for number in range(20)]
    assert lv.map_sync(len, items, chunksize=2) == [*map(len, items)]
    assert lv.map_sync(abs, list(range(20_000))) == list(range(20_000))


def test_a_running_map_is_passed_on_as_the_program_has_changed_it(
    lv: LoadBalancedView, tmp_path: Path
) -> None:
    def item(number: int, gate: Path) -> list[object]:
        if number:
            wait_at(gate)
        return [number]

    gate = tmp_path / "gate"
    items = lv.map_async(item, range(2), [gate] * 2)
    try:
        next(iter(items)).append("changed")
        copy = lv.apply_async(list, items)
    finally:
        gate.touch()
    assert copy.get(TIMEOUT_S) == [[0, "changed"], [1]]
