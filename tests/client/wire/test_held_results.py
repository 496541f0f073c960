"""A client that closes waits for its results from other hosts, but not silently or forever."""

from __future__ import annotations

from unittest.mock import Mock

from parallelz.client.wire.held_results import FINISH_STALL_S, HeldResults


def test_closing_waits_while_data_arrives_and_then_gives_up(caplog):
    results = HeldResults(Mock())
    held = results._by_task["s-0"] = Mock(is_kept=False, is_settled=False, nbytes=2_000_000)
    timeouts = []

    def wait(_is_done, timeout_s):
        timeouts.append(timeout_s)
        results.piece_count += len(timeouts) < 4
        return held.is_settled

    results.pump = Mock(wait=wait)
    results.finish()
    assert timeouts[1:] == [FINISH_STALL_S] * 3
    waiting, giving_up = caplog.messages
    assert waiting.startswith("Waiting for 2")
    assert "nothing has arrived" in giving_up
