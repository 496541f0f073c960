"""Tasks go to their data, and values go from host to host."""

from __future__ import annotations

import pytest
from simulation.invariants import validate, validate_locations

from parallelz.protocol.messages import (
    EngineDied,
    EngineInfo,
    PeerInfo,
    SubmitMap,
    SubmitTask,
    TaskFinished,
    TaskOptions,
)
from parallelz.protocol.transfers import FetchEnded
from parallelz.scheduler.events import EngineArrived, PlaceBatch, Tick, ValueProvided
from parallelz.scheduler.locations import CONTROLLER, Fetch, Locations
from parallelz.scheduler.scheduler import Scheduler

MB = 1_000_000


def depots(locations: Locations, names: str) -> list:
    sites = [locations.site(name, "depot", name) for name in names]
    for site in sites:
        locations.open(site, site.id)
    return sites


class TwoHosts:
    """Engine 0 is on host a; engine 1 on host b, which has a value that takes 1 s to move."""

    def __init__(self) -> None:
        self.scheduler, self.count = Scheduler(), 0
        self.locations = locations = self.scheduler.board.locations
        for number, site in enumerate(depots(locations, "ab")):
            info = EngineInfo(number, site.id, PeerInfo(site.id, site.id, 1))
            self.handle(EngineArrived(info, site.id))
        locations.results["old-0"] = locations.hold("key", 100 * MB, "old-0", site)

    def handle(self, event: object, now_s: float = 0.0, source: str = "client") -> list[int]:
        actions = self.scheduler.handle(event, source, now_s)
        return [action.engine_id for action in actions if isinstance(action, PlaceBatch)]

    def submit(self) -> list[int]:
        options = TaskOptions(inputs=["old-0"])
        self.handle(SubmitTask(f"client-{self.count}", b"f", 0.0, options=options))
        self.count += 1
        return self.handle(ValueProvided("old-0", is_held=True))


def test_task_waits_for_its_data_as_long_as_a_transfer_would_take() -> None:
    hosts = TwoHosts()
    assert hosts.submit() == [1]
    assert hosts.submit() == []
    assert hosts.scheduler.next_deadline_s() < 0.1
    assert hosts.handle(Tick(), 0.9) == []
    assert hosts.handle(Tick(), 1.1) == [0]


def test_a_host_that_expects_other_tasks_is_slower_to_take_one() -> None:
    hosts = TwoHosts()
    hosts.locations.sites["a"].meeting_count = 1
    hosts.submit(), hosts.submit()
    assert [hosts.handle(Tick(), now_s) for now_s in (9.0, 11.0)] == [[], [0]]


@pytest.mark.parametrize(("duration_s", "waiting_count"), [(5.0, 0), (0.3, 3)])
def test_task_moves_at_once_if_the_backlog_is_known_to_take_longer(
    duration_s: float, waiting_count: int
) -> None:
    hosts = TwoHosts()
    hosts.scheduler.roster.learn(b"f", duration_s)
    placed = [hosts.submit() for _ in range(waiting_count + 2)]
    assert placed == [[1], *[[]] * waiting_count, [0]]


@pytest.mark.parametrize(("result_bytes", "engine_id"), [(0, 0), (100 * MB, 1)])
def test_tasks_whose_large_results_are_combined_run_on_one_host(
    result_bytes: int, engine_id: int
) -> None:
    hosts = TwoHosts()
    if result_bytes:
        hosts.scheduler.board.locality.result_bytes.put(b"f", result_bytes)
    for number in range(4):
        hosts.handle(SubmitTask(f"client-{number}", b"f", 0.0))
    options = TaskOptions(inputs=["client-2", "client-3"])
    hosts.handle(SubmitTask("client-4", b"g", 0.0, options=options))
    placed = [
        hosts.handle(TaskFinished(f"client-{number}", "ok", 0.0, 0.1), source=source)
        for number, source in [(1, "b"), (0, "a"), (2, "b")]
    ]
    assert [each for engine_ids in placed for each in engine_ids] == [1, engine_id]


def test_measured_speed_decides() -> None:
    hosts = TwoHosts()
    locations, (site,) = hosts.locations, depots(hosts.locations, "c")
    locations.want(locations.values["key"], site)
    locations.fetch_ended(site, FetchEnded("key", locations.actions[-1].order.number, 30.0))
    hosts.submit(), hosts.submit()
    assert hosts.handle(Tick(), 5.0) == []


def test_task_does_not_wait_for_a_host_without_engines() -> None:
    hosts = TwoHosts()
    hosts.submit(), hosts.submit()
    assert hosts.handle(EngineDied("b", "killed", 1)) == [0]


def test_value_for_many_hosts_leaves_its_origin_once_and_survives_a_break() -> None:
    locations = Locations()
    sites = depots(locations, "abcd")
    value = locations.hold("key", MB, "push", locations.controller)
    for site in sites:
        locations.want(value, site)
    assert [each.source.id for each in value.arriving.values()] == [CONTROLLER, *"abc"]
    locations.close(sites[1], "was lost")
    urls = {a.site.id: a.order.url for a in locations.actions if isinstance(a, Fetch)}
    assert [urls[name] for name in "acd"] == ["", "a", "c"]
    validate_locations(locations)


def test_a_report_that_crosses_the_order_to_drop_a_copy_does_not_cost_the_last_one() -> None:
    locations = Locations()
    a, b = depots(locations, "ab")
    value = locations.hold("key", MB, "client", a)
    locations.add_reported_copy(value, b)
    assert locations.drop_spares(a, ())
    locations.add_reported_copy(value, a)
    assert not locations.drop_spares(b, ())
    assert list(value.copies) == ["b"]


def run_map(
    hosts: TwoHosts, count: int, slow_id: int | None = None, **options: bool
) -> dict[int, list[int]]:
    """Run a kept map, on which a slow engine finishes last; return the tasks of each engine."""
    event = SubmitMap(0, b"f", 0.0, [b""] * count, TaskOptions(keep=True, **options))
    waiting, ran, now_s = hosts.scheduler.handle(event, "client", 0.0), {0: [], 1: []}, 0.0
    while waiting := [each for each in waiting if isinstance(each, PlaceBatch)]:
        placed = min(waiting, key=lambda each: each.engine_id == slow_id)
        waiting.remove(placed)
        ran[placed.engine_id].append(placed.number)
        finished = TaskFinished(f"client-{placed.number}", "ok", now_s, now_s := now_s + 1)
        waiting += hosts.scheduler.handle(finished, "ab"[placed.engine_id], now_s)
        validate(hosts.scheduler)
    return ran


def test_kept_map_runs_in_one_series_of_neighbours_per_host() -> None:
    assert run_map(TwoHosts(), 8) == {0: [0, 1, 2, 3], 1: [4, 5, 6, 7]}


def test_kept_map_that_is_read_in_order_runs_in_order() -> None:
    assert run_map(TwoHosts(), 6, is_read_in_order=True) == {0: [0, 2, 4], 1: [1, 3, 5]}


def test_idle_host_takes_the_end_of_another_run() -> None:
    assert run_map(TwoHosts(), 10, slow_id=0) == {0: [0], 1: [5, 6, 7, 8, 9, 3, 4, 2, 1]}


def test_consumers_run_in_order_and_before_further_producers() -> None:
    core = Scheduler()
    core.handle(EngineArrived(EngineInfo(0, "a", PeerInfo("a", "a", 1))), "", 0.0)
    core.handle(SubmitMap(0, b"f", 0.0, [b""] * 2), "client", 0.0)
    for number in range(2, 6):
        options = TaskOptions(inputs=[f"client-{number // 2 - 1}"])
        core.handle(SubmitTask(f"client-{number}", b"g", 0.0, options=options), "client", 0.0)
    order = [0]
    for number in order:
        actions = core.handle(TaskFinished(f"client-{number}", "ok", 0.0, 1.0), "a", 1.0)
        order += [each.number for each in actions if isinstance(each, PlaceBatch)]
    assert order == [0, 2, 3, 1, 4, 5]


def test_kept_maps_that_feed_one_map_advance_together() -> None:
    core, kept = Scheduler(), TaskOptions(keep=True)
    core.handle(SubmitMap(0, b"f", 0.0, [b""] * 3, kept), "client", 0.0)
    core.handle(SubmitMap(3, b"g", 0.0, [b""] * 3, kept), "client", 0.0)
    for number in range(3):
        options = TaskOptions(inputs=[f"client-{number}", f"client-{number + 3}"])
        core.handle(
            SubmitTask(f"client-{number + 6}", b"h", 0.0, options=options), "client", 0.0
        )
    core.handle(EngineArrived(EngineInfo(0, "a", PeerInfo("a", "a", 1))), "", 0.0)
    order = [0]
    for number in order:
        actions = core.handle(TaskFinished(f"client-{number}", "ok", 0.0, 1.0), "a", 1.0)
        order += [each.number for each in actions if isinstance(each, PlaceBatch)]
    assert order == [0, 3, 6, 1, 4, 7, 2, 5, 8]


def test_engine_with_other_work_of_the_client_is_slow_to_steal() -> None:
    hosts = TwoHosts()
    hosts.scheduler.roster.learn(b"f", 1.0)
    hosts.submit()
    for number in range(1, 4):
        hosts.handle(SubmitTask(f"client-{number}", b"g", 0.0))
    hosts.count = 4
    hosts.submit(), hosts.submit(), hosts.submit()
    actions = hosts.scheduler.handle(TaskFinished("client-1", "ok", 0.0, 0.5), "a", 0.5)
    assert [each.number for each in actions if isinstance(each, PlaceBatch)] == [2]


@pytest.mark.parametrize(("full", "count"), [("b", 0), ("ab", 4)])
def test_full_host_gets_no_kept_tasks_unless_all_are_full(full: str, count: int) -> None:
    hosts = TwoHosts()
    hosts.scheduler.board.locality.result_bytes.put(b"f", 200 * MB)
    for name in full:
        hosts.locations.sites[name].full_bytes = 150 * MB
    ran = run_map(hosts, 8)
    assert (len(ran[0]), len(ran[1])) == (8 - count, count)


def test_task_that_must_fetch_anyway_avoids_a_host_where_others_wait() -> None:
    hosts = TwoHosts()
    locations = hosts.locations
    locations.results["old-1"] = locations.hold("k", 90 * MB, "old-1", locations.sites["a"])
    hosts.submit(), hosts.submit()
    hosts.handle(
        SubmitTask("client-2", b"g", 0.0, options=TaskOptions(inputs=["old-0", "old-1"]))
    )
    hosts.handle(ValueProvided("old-0", is_held=True))
    assert hosts.handle(ValueProvided("old-1", is_held=True)) == [0]


def test_task_that_must_fetch_does_not_pass_those_whose_inputs_are_there() -> None:
    hosts = TwoHosts()
    locations = hosts.locations
    locations.results["old-1"] = locations.hold("k", MB, "old-1", locations.sites["a"])
    hosts.submit(), hosts.submit()
    options = TaskOptions(inputs=["old-0", "old-1"])
    hosts.handle(SubmitTask("client-2", b"g", 0.0, options=options))
    for task_id in options.inputs:
        hosts.handle(ValueProvided(task_id, is_held=True))
    actions = hosts.scheduler.handle(TaskFinished("client-0", "ok", 0.0, 0.0), "b", 0.0)
    assert [each.number for each in actions if isinstance(each, PlaceBatch)] == [1]
