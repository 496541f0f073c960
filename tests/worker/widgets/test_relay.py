"""Widgets say no more than their client can take."""

from __future__ import annotations

import msgspec

from parallelz.ids import EngineId, SessionId
from parallelz.protocol.messages import CommMessage, WidgetsChanged, WidgetsUsed
from parallelz.worker.widgets.relay import CommRelay

CLIENT = SessionId("client")


def change(relay: CommRelay, value: int) -> None:
    data = {"method": "update", "state": {"value": value}}
    content = {"data": data, "metadata": {}}
    relay.change(CLIENT, lambda outbox: outbox.add("comm_msg", "bar", content))


def values(message: WidgetsChanged) -> list[int]:
    contents = [msgspec.msgpack.decode(each.content) for each in message.comms]
    return [content["data"]["state"]["value"] for content in contents]


def test_further_changes_wait_until_the_client_has_answered() -> None:
    relay = CommRelay()
    change(relay, 1)
    (first,) = relay.take()
    change(relay, 2)
    change(relay, 3)
    assert relay.take() == []
    assert relay.unanswered() == [first]
    relay.receive(WidgetsUsed(EngineId(0), seen=first.number, session_id=CLIENT))
    assert relay.has_news
    (second,) = relay.take()
    assert (values(first), values(second)) == ([1], [3])


def test_a_client_without_widgets_gets_no_more() -> None:
    relay = CommRelay()
    change(relay, 1)
    relay.take()
    relay.receive(WidgetsUsed(EngineId(0), is_shown=False, session_id=CLIENT))
    change(relay, 2)
    assert not relay.has_news
    assert relay.take() == relay.unanswered() == []


def test_actions_of_users_are_handled_together() -> None:
    relay = CommRelay()
    clicks = [CommMessage("comm_msg", "button", bytes([number])) for number in range(3)]
    assert relay.receive(WidgetsUsed(EngineId(0), clicks[:2], session_id=CLIENT))
    assert not relay.receive(WidgetsUsed(EngineId(0), clicks[2:], session_id=CLIENT))
    assert relay.used() == [(CLIENT, click) for click in clicks]
