"""The wait for all engines outlasts `engine_timeout` only while their job is queued."""

from types import SimpleNamespace

import pytest

from parallelz import ClusterWarning
from parallelz.client import all_engines


@pytest.fixture
def wait(monkeypatch):
    """Return a wait for two engines, of which one has joined. Its time limit has passed."""
    monkeypatch.setattr(all_engines, "wait_until_there", lambda *_, check, **__: check())
    engine = SimpleNamespace(peer=SimpleNamespace(engine_count_max=0))
    connection = SimpleNamespace(
        ledger=SimpleNamespace(engines={0: engine}),
        answer_to=lambda *_: SimpleNamespace(ended_count=0),
    )

    def wait_for_all(*, is_queued):
        outlook = all_engines.Outlook(running_count=2, is_queued=is_queued)
        control = SimpleNamespace(engine_outlook=lambda *_: outlook, engine_timeout=-1)
        all_engines.wait_for_all(
            connection, control, None, interactive=False, needs_only_one=False
        )

    return wait_for_all


@pytest.mark.filterwarnings("error")
def test_a_queued_job_is_awaited(wait):
    wait(is_queued=True)


def test_a_running_job_is_given_up(wait):
    with pytest.warns(ClusterWarning, match="only 1 of 2 engines"):
        wait(is_queued=False)
