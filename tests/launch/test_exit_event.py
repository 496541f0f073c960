"""Everybody learns of the end of a process."""

from __future__ import annotations

import pytest

from parallelz.launch.exit_event import ExitEvent


def test_a_callback_that_fails_keeps_no_other_from_being_called(
    caplog: pytest.LogCaptureFixture,
) -> None:
    def fail() -> None:
        raise ZeroDivisionError

    exit_event, called = ExitEvent(), list[str]()
    exit_event.add_callback(fail)
    exit_event.add_callback(lambda: called.append("the second"))
    exit_event.set()  # in the thread that looks after other jobs, too
    exit_event.add_callback(fail)
    assert called == ["the second"]
    assert len(caplog.records) == 2
