"""Everybody learns of the end of a process."""

from __future__ import annotations

import pytest

from parallelz.launch.exit_event import Ending


def test_a_callback_that_fails_keeps_no_other_from_being_called(
    caplog: pytest.LogCaptureFixture,
) -> None:
    def fail() -> None:
        raise ZeroDivisionError

    ending, called = Ending(), list[str]()
    ending.call(fail)
    ending.call(lambda: called.append("the second"))
    ending.come()  # in the thread that looks after other jobs, too
    ending.call(fail)
    assert called == ["the second"]
    assert len(caplog.records) == 2
