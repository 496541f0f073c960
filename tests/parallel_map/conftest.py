import pytest

from parallelz.parallel_map import patience


@pytest.fixture
def no_time_to_finish(monkeypatch):
    """Let an item's error interrupt the other items at once."""
    monkeypatch.setattr(patience, "FINISH_MIN_S", 0)
