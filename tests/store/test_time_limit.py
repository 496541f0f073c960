"""No question keeps the recorder from its work forever."""

from __future__ import annotations

import re
import signal
import sqlite3
import sys
import time
from collections.abc import Callable
from contextlib import closing, suppress
from itertools import repeat

import msgspec
import pytest
from helpers_store import RUN, end, submission, tid

from parallelz.protocol.messages import AskHistory, Reply, StoreRecords
from parallelz.protocol.outputs import Outputs
from parallelz.store import recorder, time_limit
from parallelz.store.interface import Store
from parallelz.store.record import encode
from parallelz.store.recorder import Recorder
from parallelz.store.time_limit import TimeLimit

FOR_EVER = {"stdout": {"$regex": "(a+)+$"}}
COUNTING = (
    "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) SELECT max(x) FROM n"
)


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time_limit, "CHECK_PERIOD_S", 0.01)


def assert_stopped() -> None:
    if sys.platform == "win32":
        assert signal.getsignal(signal.SIGBREAK) == signal.SIG_DFL
    else:
        assert signal.setitimer(signal.ITIMER_REAL, 0.0) == (0.0, 0.0)


def count_for_ever() -> None:
    with closing(sqlite3.connect(":memory:")) as db:
        db.set_progress_handler(lambda: 0, 1000)
        db.execute(COUNTING)


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize(
    "go_on", [count_for_ever, lambda: re.search("(a+)+$", "a" * 60 + "!")], ids=["sql", "regex"]
)
@pytest.mark.parametrize("is_wanted", [True, False])
def test_what_takes_too_long_or_is_not_wanted_is_interrupted(
    go_on: Callable[[], object], is_wanted: bool
) -> None:
    limit = TimeLimit(0.05 if is_wanted else 1000.0, lambda: is_wanted)
    with pytest.raises((TimeoutError, sqlite3.OperationalError)), limit:
        go_on()
    assert limit.is_over
    assert_stopped()


@pytest.mark.usefixtures("impatient")
def test_the_timer_stops_even_if_it_is_due_when_the_block_ends() -> None:
    with suppress(TimeoutError), TimeLimit(0.0, lambda: True):
        # Python handles no signals meanwhile, as when it frees the rows of a large answer.
        _ = 1 in repeat(0, 5_000_000)
    assert_stopped()


@pytest.mark.slow
def test_a_question_without_end_gets_an_error_and_the_next_one_its_answer(
    open_store: Callable[[], Store], monkeypatch: pytest.MonkeyPatch
) -> None:
    ended = end(0, outputs=Outputs(stdout="a" * 60 + "!"))
    told = StoreRecords([encode(submission(0)), encode(ended)])
    ask = AskHistory(
        1, "query", msgspec.msgpack.encode({"query": FOR_EVER, "keys": ["msg_id"]})
    )
    ask_more = AskHistory(2, "history", msgspec.msgpack.encode({}))
    with closing(Recorder(open_store, RUN)) as made:
        # The next question has the usual limit, because it may have to connect again.
        with monkeypatch.context() as patched:
            patched.setattr(recorder, "ANSWER_S", 0.05)
            ((first, _),) = made.handle([told, ask], time.monotonic())
        ((second, _),) = made.handle([ask_more], time.monotonic())
    assert isinstance(first, Reply)
    assert first.error is not None
    assert first.error.ename == "StoreError"
    assert "simpler $regex" in first.error.evalue
    assert isinstance(second, Reply)
    assert second.error is None
    assert msgspec.msgpack.decode(second.data) == [tid(0)]
