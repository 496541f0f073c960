"""When a client says that its controller is away."""

from __future__ import annotations

from parallelz.client.wire.pump import NOTICE_S, OutageNotice
from parallelz.warning_categories import ParallelzWarning


def test_the_user_is_told_once_each_time_that_the_controller_is_away_for_long() -> None:
    notices = list[ParallelzWarning]()
    outage = OutageNotice(notices)
    for start_s in (100.0, 200.0):
        notices.clear()
        outage.update(start_s, is_there=True)
        outage.update(start_s + 1, is_there=False)
        outage.update(start_s + 1 + NOTICE_S - 0.1, is_there=False)
        assert notices == []
        outage.update(start_s + 1 + NOTICE_S, is_there=False)
        outage.update(start_s + 50, is_there=False)
        (notice,) = map(str, notices)
        assert "the controller has not answered for 5 s" in notice


def test_the_time_in_which_an_idle_client_did_not_look_does_not_count() -> None:
    notices = list[ParallelzWarning]()
    outage = OutageNotice(notices)
    outage.update(0.0, is_there=True)
    outage.update(60.0, is_there=False)
    outage.update(61.0, is_there=False)
    assert notices == []


def test_a_controller_that_was_never_there_is_not_missed() -> None:
    notices = list[ParallelzWarning]()
    outage = OutageNotice(notices)
    outage.update(0.0, is_there=False)
    outage.update(100.0, is_there=False)
    assert notices == []
