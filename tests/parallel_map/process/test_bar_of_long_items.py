"""What the bar of a map computes, and what it says when only long items are left."""

import time

import pytest

import parallelz
from parallelz.client.results import estimate
from parallelz.display import progress

pytestmark = pytest.mark.process


def test_a_bar_that_is_not_drawn_estimates_nothing(rc, monkeypatch, capsys):
    monkeypatch.setenv("TQDM_DISABLE", "1")
    monkeypatch.setattr(estimate, "Estimate", lambda *_: pytest.fail("it has estimated"))
    monkeypatch.setattr(progress.Bar, "_text", lambda *_: pytest.fail("it has formatted"))
    with parallelz.using(rc):
        assert parallelz.map(time.sleep, [0, 0.3]) == [None, None]
    assert not capsys.readouterr().err
