"""Which failures are logged because nobody has looked at them."""

from __future__ import annotations

import gc
import operator

import pytest
from helpers_client import TIMEOUT_S

from parallelz import Client, DirectView, LoadBalancedView
from parallelz.client.wire.pending.submission import LINES_MAX


def fail(what: str) -> None:
    raise ValueError(f"bad {what}")


def test_a_failure_that_is_dropped_unseen_is_logged(
    rc: Client, lv: LoadBalancedView, caplog: pytest.LogCaptureFixture
) -> None:
    lv.apply_async(fail, "at once")
    rc.wait(timeout=TIMEOUT_S)
    kept = lv.map_async(fail, ["kept"])
    kept.wait(TIMEOUT_S)
    rc.queue_status()  # the thread that receives results is done with them
    assert "ValueError: bad kept" not in caplog.text
    del kept
    gc.collect()
    shown = [f"ValueError: bad {what}" in caplog.text for what in ("at once", "kept")]
    assert shown == [True, True]


def test_of_many_failures_of_one_kind_only_some_are_logged(
    rc: Client, lv: LoadBalancedView, caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(200):
        lv.apply_async(operator.truediv, 1, 0)
    rc.wait(timeout=TIMEOUT_S)
    rc.queue_status()  # the thread that receives results is done with them
    assert 0 < len(caplog.records) <= LINES_MAX + 1
    assert "100 times" in caplog.text


def test_a_failure_that_somebody_has_seen_is_not_logged(
    rc: Client, lv: LoadBalancedView, dv: DirectView, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(ValueError, match="bad"):
        lv.apply_sync(fail, "raised")
    assert dv.apply_async(fail, "asked").exception(TIMEOUT_S) is not None
    counted = lv.apply_async(fail, "counted")
    counted.wait(TIMEOUT_S)
    assert not counted.successful()
    argument = lv.apply_async(fail, "argument")
    with pytest.raises(ValueError, match="bad argument"):
        lv.apply_async(str, argument).get(TIMEOUT_S)
    aborted = lv.map_async(fail, ["aborted"] * 100)
    aborted.cancel()
    aborted.wait(TIMEOUT_S)
    aborted.successful()
    del counted, argument, aborted
    gc.collect()
    assert caplog.text == ""
