"""Maps in simulated time: the real scheduler and rule for reports, and models of engines."""

import random

import pytest
from benchmarks import traffic
from benchmarks.traffic import CLIENT as ME
from benchmarks.traffic import FREE, MEASURED, Engine, durations
from helpers_variants import extended

from parallelz.ids import SessionId
from parallelz.protocol.messages import SubmitDirect, SubmitTask, TaskOptions
from simulation.invariants import validate

OTHER = SessionId("other")


class World(traffic.World):
    def __init__(self, *args, costs=FREE, **options):
        super().__init__(*args, costs=costs, **options)

    def run(self):
        validate(super().run().scheduler)
        return self


def charged(engine_count, task_s, map_s, *, is_even=True):
    """Return a cluster whose controller pays for each message."""
    count = round(engine_count * map_s / task_s)
    return World(engine_count, durations(task_s, is_even=is_even), count, costs=MEASURED)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("engine_count", "task_s", "count", "reports_per_item"),
    [
        (2, 0.001, 4000, 0.02),
        (32, 0.001, 16_000, 0.03),
    ],
)
def test_a_map_needs_few_messages(engine_count, task_s, count, reports_per_item):
    world = World(engine_count, [task_s] * count).run()
    assert world.report_count < reports_per_item * count
    # Many engines forgo the last recalls, which cost nothing here.
    assert world.now_s < (1.12 if engine_count == 32 else 1.1) * world.ideal_s
    assert world.delay_s < 0.13


def test_reports_of_many_engines_gather_and_none_runs_dry_meanwhile():
    draw = random.Random(1)
    world = World(32, [draw.uniform(0.001, 0.009) for _ in range(12_800)]).run()
    assert world.wake_count < world.report_count / 2
    assert world.now_s < 1.05 * world.ideal_s


def test_tiny_tasks_stay_on_engines_that_wait_for_a_core(monkeypatch):
    """Recalling them would take ten times as long as running them."""
    recalled, take, give_back = [], Engine.take, Engine.give_back

    def late(engine, parts, is_last):
        time_s = engine.world.now_s + 0.003 * engine.world.engines.index(engine)
        engine.world.at(time_s, lambda: take(engine, parts, is_last=is_last))

    monkeypatch.setattr(Engine, "take", late)
    monkeypatch.setattr(Engine, "give_back", lambda *a: recalled.extend(a[1]) or give_back(*a))
    world = World(32, [1e-6] * 60_000).run()
    assert not recalled
    assert world.now_s < 0.25


def test_the_end_of_an_even_map_needs_few_recalls(monkeypatch):
    """On a busy host, each recall makes other engines late, which leads to more recalls."""
    recalls, give_back, draw = [], Engine.give_back, random.Random(1)
    monkeypatch.setattr(Engine, "give_back", lambda *a: recalls.append(a) or give_back(*a))
    world = World(32, [0.001 + 0.01 * (draw.random() < 0.04) for _ in range(16_000)]).run()
    assert len(recalls) < 15
    assert world.now_s < 1.1 * world.ideal_s


def test_a_map_that_arrives_slowly_is_not_spread_thinly():
    world = World(32, [0.001] * 16_000, pickling_s=40e-6).run()
    assert world.report_count < 0.045 * 16_000
    assert world.now_s < 1.1 * 16_000 * 40e-6


@pytest.mark.parametrize(("engine_count", "part_counts"), [(2, [2]), (32, range(3, 7))])
def test_a_small_map_wakes_few_engines(engine_count, part_counts):
    world = World(engine_count, [0.0002] * 32)
    world.scheduler.roster.learn(b"f", 0.0002)
    assert world.run().report_count in part_counts
    assert world.now_s < 0.004


UNEVEN = {
    "slower from the middle": lambda place, draw: 0.001 if place < 0.5 else 0.02,
    "a slow stretch": lambda place, draw: 0.03 if 0.7 < place < 0.75 else 0.001,
    "slow at the end": lambda place, draw: 0.1 if place > 0.98 else 0.0005,
    "faster and faster": lambda place, draw: 0.01 * (1 - place) ** 3 + 1e-5,
    "heavy tail": lambda place, draw: min(0.0005 * draw.paretovariate(1.2), 0.1),
}


@pytest.mark.parametrize("engine_count", [2, 32])
@pytest.mark.parametrize("kind", UNEVEN)
def test_uneven_durations_are_evened_out(kind, engine_count):
    draw, count = random.Random(1), 150 * engine_count
    durations_s = [UNEVEN[kind](number / count, draw) for number in range(count)]
    world = World(engine_count, durations_s).run()
    assert world.now_s < 1.05 * world.ideal_s + 2 * max(durations_s) + 0.02


coming_first = pytest.mark.parametrize(
    ("client", "message"),
    [
        (OTHER, SubmitTask("other-0", b"g", 0.0)),
        (OTHER, SubmitTask("other-0", b"f", 0.0)),
        (ME, SubmitTask("me-90000", b"g", 0.0, options=TaskOptions(priority=1))),
        (ME, SubmitDirect(90000, [1], b"g", 0.0)),
    ],
    ids=["another client", "with the same function", "a higher priority", "direct"],
)


@coming_first
@pytest.mark.parametrize("at_s", [0.31, 0.35])
def test_what_comes_first_waits_only_for_the_running_task(client, message, at_s):
    world = World(2, [0.001] * 2000)
    world.at(at_s, world.receive, [message], client)
    task_id = "me-90000" if client == ME else "other-0"
    assert world.run().ended_s[task_id] - at_s < 0.025  # with the report of its result


@coming_first
@pytest.mark.parametrize("task_s", [0.02, 0.1])
def test_it_also_overtakes_the_large_stocks_of_hundreds(client, message, task_s):
    world = charged(200, task_s, 4)
    world.at(1.7, world.receive, [message], client)
    (ended_s,) = world.run().ended_s.values()
    assert ended_s - 1.7 < 1.2 * task_s + 0.07  # a pause of the controller for each message


def test_calls_of_another_client_leave_most_engines_their_stocks():
    world = charged(256, 0.03, 8)
    for number in range(20):
        world.at(1 + number / 4, world.receive, [SubmitTask(f"other-{number}", b"g", 0)], OTHER)
    ended_s = world.run().ended_s
    assert max(ended_s[f"other-{n}"] - (1 + n / 4) for n in range(20)) < 0.11
    assert world.message_count < 0.12 * world.count
    assert world.busy_share > 0.9


@pytest.mark.parametrize("is_even", [True, False], ids=["even", "uneven"])
def test_results_of_hundreds_of_engines_show_within_a_second(is_even):
    assert 0.5 < charged(400, 0.1, 3, is_even=is_even).run().delay_s < 0.9


@pytest.mark.slow
@pytest.mark.parametrize(
    ("engine_count", "task_s", "map_s", "is_even", "messages_per_task"),
    [
        (2, 0.001, 5, True, 0.02),
        (2, 10, 2000, False, 2),
        (48, 0.003, 2, False, 0.04),
        (256, 0.03, 5, True, 0.12),
        (256, 0.1, 20, False, 0.25),
        (1024, 0.2, 15, True, 0.45),
        *extended(
            (256, 0.001, 20, False, 0.01),
            (1024, 10, 200, True, 2),
            (4096, 0.5, 60, True, 0.3),
            (4096, 0.5, 120, False, 0.3),
            (10_000, 1, 120, True, 0.3),
        ),
    ],
)
def test_engines_stay_busy(engine_count, task_s, map_s, is_even, messages_per_task):
    world = charged(engine_count, task_s, map_s, is_even=is_even).run()
    assert world.message_count <= messages_per_task * world.count
    assert world.busy_share >= 0.9
