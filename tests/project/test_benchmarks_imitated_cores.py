"""The imitation of a large host runs, and workers start no threads of OpenBLAS on it."""

import pytest
from benchmarks import imitated_cores


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.linux(reason="its pools are forked")
def test_both_systems_get_figures():
    pytest.importorskip("numpy")
    figures = imitated_cores.short(core_count=4, rounds=1)
    assert figures["map: threads in a worker"] == 1
    assert figures["map / new Pool"] > 0
