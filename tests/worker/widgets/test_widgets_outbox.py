"""Changes of widgets are combined until the client is ready for them."""

from __future__ import annotations

from typing import Any

import msgspec

from parallelz.worker.widgets.relay import CUSTOM_BYTES_MAX, CommOutbox


def content(data: dict[str, Any]) -> dict[str, Any]:
    return {"data": data, "metadata": {}}


def update(paths: list[list[str]] | None = None, **state: object) -> dict[str, Any]:
    return content({"method": "update", "state": state, "buffer_paths": paths or []})


def taken(outbox: CommOutbox) -> list[tuple[str, str, Any, list[bytes]]]:
    return [
        (each.kind, each.comm_id, msgspec.msgpack.decode(each.content)["data"], each.buffers)
        for each in outbox.take()
    ]


def test_only_the_latest_values_are_sent() -> None:
    outbox = CommOutbox()
    outbox.add("comm_open", "bar", content({"state": {"value": 0, "max": 9}}))
    for value in range(1000):
        outbox.add("comm_msg", "bar", update(value=value))
    ((kind, _, data, _),) = taken(outbox)
    assert (kind, data["state"]) == ("comm_open", {"value": 999, "max": 9})
    outbox.add("comm_msg", "bar", update(value=1))
    outbox.add("comm_msg", "bar", update(max=5))
    assert taken(outbox)[0][2]["state"] == {"value": 1, "max": 5}
    assert not outbox


def test_a_widget_is_open_before_another_refers_to_it() -> None:
    outbox = CommOutbox()
    outbox.add("comm_open", "box", content({"state": {"children": []}}))
    outbox.add("comm_open", "child", content({"state": {}}))
    outbox.add("comm_msg", "box", update(children=["child"]))
    assert [(kind, comm_id) for kind, comm_id, _, _ in taken(outbox)] == [
        ("comm_open", "box"),
        ("comm_open", "child"),
        ("comm_msg", "box"),
    ]


def test_buffers_follow_their_values() -> None:
    outbox = CommOutbox()
    outbox.add("comm_msg", "image", update([["value"]]), [b"old"])
    outbox.add("comm_msg", "image", update([["mask"]]), [b"mask"])
    outbox.add("comm_msg", "image", update([["value"]]), [memoryview(b"new")])
    ((_, _, data, buffers),) = taken(outbox)
    assert dict(zip(map(tuple, data["buffer_paths"]), buffers, strict=True)) == {
        ("value",): b"new",
        ("mask",): b"mask",
    }


def test_other_messages_keep_their_order_and_have_a_limit() -> None:
    outbox = CommOutbox()
    for number in range(3):
        outbox.add("comm_msg", "plot", update(value=number))
        data = {"method": "custom", "content": number}
        outbox.add("comm_msg", "plot", content(data), [bytes(CUSTOM_BYTES_MAX // 2 - 100)])
    outbox.add("comm_close", "plot", content({}))
    said = [data.get("content", data.get("state")) for _, _, data, _ in taken(outbox)]
    assert said == [{"value": 0}, 0, {"value": 1}, 1, {"value": 2}, None]


def test_values_that_are_no_json_are_sent_as_text() -> None:
    import numpy as np

    outbox = CommOutbox()
    outbox.add("comm_msg", "a", update(count=np.int64(3), large=2**70, odd={1, 2}))
    ((_, _, data, _),) = taken(outbox)
    assert data["state"] == {"count": 3, "large": str(2**70), "odd": [1, 2]}
