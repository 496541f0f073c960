"""When tasks will have ended, as progress bars say it."""

from __future__ import annotations

import io
import re
import sys
import time
from types import SimpleNamespace

import msgspec
import pytest
from helpers_client import TIMEOUT_S
from helpers_script import Said, scripted

from parallelz import Client
from parallelz.client.results.estimate import Estimate
from parallelz.client.results.task_group import places_of
from parallelz.client.wire.pending.submission import Answer, Submission
from parallelz.display import progress
from parallelz.display.progress import Bar
from parallelz.ids import EngineId
from parallelz.protocol.messages import AskState, Message, Reply, TaskEnded
from parallelz.serialize.payload import PLAIN

TASK_S = 1000.0
ABOUT = 100.0  # s that this test may take


def _end(tasks: Submission, index: int, ran_s: float, ago_s: float = 0.0) -> None:
    """Let a task end that ran for some time."""
    ended = TaskEnded(tasks.task_id(index), "ok", EngineId(0), 5.0, 5.0 + ran_s)
    tasks.take(index, Answer.of(ended, (), time.time() - ago_s))


def _submission(rc: Client, count: int) -> Submission:
    """Return tasks that were submitted a while ago."""
    return Submission(rc.connection.session_id, 10**6, time.time() - TASK_S).with_tasks(count)


def test_bar_counts_down_while_no_task_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    terminal = Terminal()
    monkeypatch.setattr(sys, "stderr", terminal)
    with Bar(3, "task", done=1) as bar:
        for bar.left_s in (61, 60):
            bar.show()
    lefts = re.findall(r"1/3 \[00:0\d<([0-9:?]+)\]", terminal.getvalue())
    assert lefts[:3] == ["?", "01:01", "01:00"]


def test_time_in_a_debugger_does_not_count_for_what_is_left(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    now_s, closed_s = 0, [-1]
    monkeypatch.setattr(progress, "time", SimpleNamespace(monotonic=lambda: now_s))
    monkeypatch.setattr(progress, "last_closed_s", closed_s)
    with Bar(10, "task") as bar:
        now_s = closed_s[0] = 600
        bar.done, bar.left_s = 1, 5400
        bar.show()
        now_s, bar.done = 602, 3
    assert "3/10 [10:02<00:07," in capsys.readouterr().err


def test_what_is_left_runs_on_all_engines_at_once(rc: Client) -> None:
    tasks = _submission(rc, 8)
    estimate = Estimate(rc.connection, places_of(tasks), None)
    assert estimate.left_s() is None  # nothing is known yet
    _end(tasks, 0, TASK_S)
    assert estimate.left_s() == pytest.approx(3 * TASK_S, abs=ABOUT)  # the others on 2 engines
    estimate.close()


def test_short_chunks_take_less_time(rc: Client) -> None:
    tasks = _submission(rc, 4)
    estimate = Estimate(rc.connection, places_of(tasks), [10, 10, 10, 2])
    _end(tasks, 0, TASK_S)
    # Two rounds of 3.2 chunks' work on average, of which one has passed.
    assert estimate.left_s() == pytest.approx(0.6 * TASK_S, abs=ABOUT)
    estimate.close()


def test_engines_that_others_use_do_not_count(rc: Client) -> None:
    tasks = _submission(rc, 10)
    estimate = Estimate(rc.connection, places_of(tasks), None)
    for index in range(5):  # one after the other
        _end(tasks, index, TASK_S / 5, ago_s=TASK_S - TASK_S / 5 * (index + 1))
    assert estimate.left_s() == pytest.approx(TASK_S, abs=ABOUT)
    estimate.close()


def test_functions_that_ran_before_are_known_at_once() -> None:
    def answer(message: Message) -> list[Said]:
        if isinstance(message, AskState):
            assert message.question == "durations"
            return [(Reply(message.request_id, msgspec.msgpack.encode([TASK_S])), ())]
        return []

    with scripted(answer) as (rc, _):
        tasks = rc.connection.submit_task(abs, (PLAIN, (-1,), {}))
        estimate = Estimate(rc.connection, places_of(tasks), None)
        assert rc.connection.wait(lambda: estimate.left_s() is not None, TIMEOUT_S)
        assert estimate.left_s() == pytest.approx(TASK_S, abs=ABOUT)
        estimate.close()
