"""What tasks have printed appears where a blocking call was made."""

from __future__ import annotations

import os
from types import SimpleNamespace

import pytest

from parallelz.client.results.output.answer_echo import AnswerEcho, echo_outputs
from parallelz.client.wire.pending.submission import Answer, Submission
from parallelz.display import echo
from parallelz.ids import EngineId, SessionId
from parallelz.protocol.messages import TaskEnded
from parallelz.protocol.outputs import Outputs


def _ended(*outputs: Outputs | None) -> Submission:
    submission = Submission(SessionId("s"), 0, 0.0).with_tasks(len(outputs))
    for index, each in enumerate(outputs):
        task_id = submission.task_id(index)
        ended = TaskEnded(task_id, "ok", EngineId(index), outputs=each)
        submission.take(index, Answer.of(ended, (), 0.0))
    return submission


def test_streams_stay_apart_and_engines_are_named(capsys: pytest.CaptureFixture[str]) -> None:
    tasks = _ended(Outputs("some\n", "bad\n"), None, Outputs("more"))
    echo_outputs([tasks], has_headings=True)
    assert capsys.readouterr() == ("[stdout:0] some\n[stdout:2] more\n", "[stderr:0] bad\n")


def test_equal_text_appears_once(capsys: pytest.CaptureFixture[str]) -> None:
    tasks = _ended(*[Outputs(stderr="did not converge\n")] * 3)
    echo_outputs([tasks], has_headings=True)
    assert capsys.readouterr().err == (
        "[stderr:0] did not converge\n(Repeated output of 2 more tasks is not shown.)\n"
    )


def test_much_text_is_cut_and_the_rest_can_be_found(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(echo, "LINES_MAX", 20)
    monkeypatch.setattr(echo, "LINES_PER_S", 0)
    tasks = _ended(*[Outputs(f"{number}\n" * 7) for number in range(5)], Outputs("", "bad\n"))
    echo_outputs([tasks], has_headings=False)
    out, err = capsys.readouterr()
    assert out.split() == ["0"] * 7 + ["1"] * 7 + ["2"] * 6
    bad, note = err.splitlines()
    assert bad == "bad"
    assert "output of 3 tasks" in note
    assert f"rc.get_result({tasks.task_id(2)!r}).stdout" in note


def test_output_goes_on_after_a_flood(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = SimpleNamespace(monotonic=lambda: 0.0)
    monkeypatch.setattr(echo, "time", clock)
    shown = AnswerEcho(has_headings=False)
    shown.add(_ended(Outputs("flood\n" * 100_000)), 0)
    clock.monotonic = lambda: 1.0
    shown.add(_ended(Outputs("later\n")), 0)
    assert capsys.readouterr().out == "flood\n" * echo.LINES_MAX + "later\n"


def test_a_pipe_gets_all_output_that_nobody_can_fetch_later(
    capsys: pytest.CaptureFixture[str],
) -> None:
    shown, text = AnswerEcho(has_headings=False, is_only_copy=True), "row\n" * 5000
    for _ in range(2):
        shown.add(_ended(Outputs(text)), 0)
    shown.finish()
    assert capsys.readouterr() == (text * 2, "")


def test_a_closed_stream_costs_no_result(monkeypatch: pytest.MonkeyPatch) -> None:
    with open(os.devnull, "w") as closed:
        monkeypatch.setattr("sys.stdout", closed)
    echo_outputs([_ended(Outputs("lost\n"))], has_headings=False)
