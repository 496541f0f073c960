"""Large data on several hosts keeps its promises under faults; see `simulation.hosts`."""

from __future__ import annotations

import pytest

from simulation.hosts import run_seeds


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "count"), [(0, 80), pytest.param(80, 420, marks=pytest.mark.extended)]
)
def test_every_task_ends_once_with_its_value_or_a_cause_and_nothing_is_held(
    first: int, count: int
) -> None:
    seen = run_seeds(first, count)
    assert all(seen[each] for each in ("ok", "impossible", "engine-lost", "again", "transfers"))
    assert all(seen[each] for each in ("waits for room", "restarts", "results from disk"))
    assert all(seen[each] for each in ("maps over maps", "shuffles", "tasks across restarts"))
