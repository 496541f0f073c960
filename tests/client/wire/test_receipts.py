"""A client knows what the controller has, and asks for it only when somebody wants to know."""

from __future__ import annotations

from parallelz.client.wire.receipts import Receipts
from parallelz.protocol.messages import ConfirmTasks, Message


def test_each_thing_is_asked_once_and_known_from_then_on() -> None:
    asked: list[Message] = []
    receipts = Receipts(int, asked.append)
    assert not receipts.covers(5)
    assert not receipts.covers(5)
    assert not receipts.covers(3)
    assert asked == [ConfirmTasks(5)]
    receipts.confirm(5)
    assert receipts.covers(3)
    assert receipts.covers(5)
    receipts.ask_again()
    assert not receipts.covers(6)
    assert asked == [ConfirmTasks(5), ConfirmTasks(6)]


def test_a_client_that_has_submitted_nothing_new_need_not_ask() -> None:
    count = 0
    asked: list[Message] = []
    receipts = Receipts(lambda: count, asked.append)
    assert receipts.covers_all()
    count = 3
    assert not receipts.covers_all()
    assert not receipts.covers_all()
    assert asked == [ConfirmTasks(3, is_leaving=True)]
    receipts.confirm(3)  # answers an earlier question
    assert not receipts.covers_all()
    receipts.confirm(3, is_leaving=True)
    assert receipts.covers_all()
