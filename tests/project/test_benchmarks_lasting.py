"""What the benchmark of memory says of figures, without measuring any."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
sys.path.insert(0, str(ROOT))  # benchmarks are run from there, and not installed

from benchmarks import soak  # noqa: E402
from benchmarks.soak import GROWTH_MAX_MB, Sample, Soak  # noqa: E402


def soak_of(**growth_mb: float) -> Soak:
    """Return a soak in which each process grows by so much in a line, and breathes."""
    found = Soak(1000, 100, "sqlite")
    for number in range(101):
        breath_mb = 30.0 if number % 10 == 5 else 0.0
        resident_mb = {n: 50 + mb * number / 100 + breath_mb for n, mb in growth_mb.items()}
        found.samples.append(Sample(float(number), number * 10, resident_mb))
    return found


def test_a_process_that_only_breathes_is_flat() -> None:
    found = soak_of(client=0.0, recorder=0.0)
    assert found.growing() == []
    assert found.growth_mb("recorder") == pytest.approx(0.0)
    assert "flat: nothing grew" in soak.render(found)
    assert found.tasks_per_s == pytest.approx(10.0)


def test_a_process_that_grows_with_what_has_been_is_named() -> None:
    found = soak_of(client=0.0, controller=4 * GROWTH_MAX_MB)
    assert found.growing() == ["controller"]
    assert "NOT FLAT: controller grew" in soak.render(found)
