"""What users get of records that a recorder returns."""

from __future__ import annotations

import msgspec
import pytest
from helpers_script import Said, scripted

from parallelz.client.history import plain_query
from parallelz.protocol.messages import AskHistory, Message, Reply
from parallelz.store.query import DEPTH_MAX, QueryError

RECORD = {"msg_id": "theirs-0", "data": None, "refusal": "another key has signed it"}


def answer(message: Message) -> list[Said]:
    if isinstance(message, AskHistory):
        return [(Reply(message.request_id, msgspec.msgpack.encode([RECORD])), ())]
    return []


def test_users_learn_why_they_do_not_get_the_pickles_of_others() -> None:
    with scripted(answer) as (rc, _):
        assert rc.db_query({}, ["msg_id", "data"]) == [RECORD]


def nested(depth: int, width: int = 1) -> dict[str, object]:
    query: dict[str, object] = {"status": {"$in": ["ok"]}}
    for _ in range(depth):
        query = {"$or": [query] * width}
    return query


def test_a_query_may_be_nested_up_to_the_limit() -> None:
    assert plain_query(nested(DEPTH_MAX)) == nested(DEPTH_MAX)


def test_a_query_that_is_too_deep_or_contains_itself_is_refused() -> None:
    circular: dict[str, object] = {}
    circular["$not"] = circular
    values: list[object] = []
    values.append(values)
    for query in (nested(DEPTH_MAX + 1), nested(10_000), circular, {"name": {"$in": values}}):
        with pytest.raises(QueryError, match="nested at most 30 deep"):
            plain_query(query)


def test_a_query_that_doubles_on_each_level_is_refused_without_expanding_it() -> None:
    with pytest.raises(QueryError, match="at most 300 comparisons"):
        plain_query(nested(DEPTH_MAX, width=2))
