"""Which growth of an engine is a leak that is about to reach the limit."""

from __future__ import annotations

import pytest

from parallelz.engine.tasks.leftovers import Leak


@pytest.mark.parametrize(
    ("sizes", "passing", "replaced_at"),
    [
        (range(200, 1000, 100), 0, 900),
        (range(200, 1000, 100), 400, 500),
        (range(101, 1000), 0, 980),
        ([450, 800], 0, 800),
        pytest.param([900, 901, 902], 50, None, id="a model is loaded once"),
        pytest.param([120, 900, 900], 0, None, id="after a library"),
        pytest.param([800, 100] * 3, 0, None, id="a cache comes and goes"),
    ],
)
def test_when_to_replace_an_engine(sizes, passing, replaced_at):
    leak, critical = Leak(1000, 100), []
    for size in sizes:
        critical += [size] * leak.is_critical(size, passing)
        leak.note(size)
    assert next(iter(critical), None) == replaced_at
