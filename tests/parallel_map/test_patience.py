"""The limits of the waits of a stopped map, with a fake clock."""

from types import SimpleNamespace

import pytest

from parallelz.parallel_map import patience


@pytest.fixture
def clock(monkeypatch):
    fake = SimpleNamespace(now_s=0.0, monotonic=lambda: fake.now_s)
    monkeypatch.setattr(patience, "time", fake)
    return fake


@pytest.mark.parametrize(("slowest_s", "limit_s"), [(0, 10), (4, 10), (30, 60)])
def test_items_get_ten_seconds_or_twice_the_slowest_success(clock, capsys, slowest_s, limit_s):
    period = patience.FinishPeriod(slowest_s)
    while period.goes_on(lambda: f"Failed {clock.now_s:g} s ago."):
        clock.now_s += 0.5
    assert clock.now_s == limit_s
    assert capsys.readouterr().err == (
        f"Failed 1 s ago. The running items get {limit_s} s to finish."
        " Interrupt to stop them.\n"
    )


@pytest.mark.parametrize(
    ("patient_until_s", "end_s", "killed_early"),
    [(0, 2, {}), (5, 5, {"stuck": 2}), (1000, 60, {"stuck": 2})],
)
def test_only_tasks_that_react_get_more_than_the_grace_period(
    clock, capsys, patient_until_s, end_s, killed_early
):
    killed = {}

    def running():
        clock.now_s += 0.5
        return [task for task in ("saving", "stuck") if task not in killed]

    patience.wait_for_cleanup(
        running,
        lambda task: task == "saving",
        lambda tasks: killed.update(dict.fromkeys(tasks, clock.now_s)),
        grace_s=2,
        is_patient=lambda: clock.now_s < patient_until_s,
    )
    assert (clock.now_s, killed) == (end_s, killed_early)
    assert capsys.readouterr().err.count("60 s to clean up") == bool(patient_until_s)


def test_only_ctrl_c_allows_a_long_cleanup():
    errors = [KeyboardInterrupt(), SystemExit(), ValueError()]
    assert [*map(patience.allows_cleanup, errors)] == [True, False, False]
