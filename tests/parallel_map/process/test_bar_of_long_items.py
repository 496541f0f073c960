"""What the bar of a map computes, and what it says when only long items are left."""

import contextlib
import io
import sys
import time
from types import SimpleNamespace

import pytest
from helpers_gate import wait_at

import parallelz
from parallelz.client.results import estimate
from parallelz.display import progress

pytestmark = pytest.mark.process

FORKS = [pytest.mark.forks, pytest.mark.linux(reason="only Linux forks the program")]


def test_a_bar_that_is_not_drawn_estimates_nothing(rc, monkeypatch, capsys):
    monkeypatch.setenv("TQDM_DISABLE", "1")
    monkeypatch.setattr(estimate, "Estimate", lambda *_: pytest.fail("it has estimated"))
    monkeypatch.setattr(progress.Bar, "_text", lambda *_: pytest.fail("it has formatted"))
    with parallelz.using(rc):
        assert parallelz.map(time.sleep, [0, 0.3]) == [None, None]
    assert not capsys.readouterr().err


class Terminal(io.StringIO):
    """Opens a gate once it has been shown some text."""

    def __init__(self, text, gate):
        super().__init__()
        self._text, self._gate = text, gate

    def isatty(self):
        return True

    def write(self, text):
        if self._text in text:
            self._gate.touch()
        return super().write(text)


@pytest.mark.parametrize("method", [parallelz.map, parallelz.imap])
@pytest.mark.parametrize("kind", [pytest.param("bare", marks=FORKS), "threads", "block"])
def test_the_bar_names_the_oldest_of_the_last_items(kind, method, rc, tmp_path, monkeypatch):
    gate = tmp_path / "gate"

    def task(name, token):
        return wait_at(gate) if name == "big" else None

    names = ["a", "b", "big", "c"]
    monkeypatch.setattr(progress, "LASTING_S", 0.3)
    monkeypatch.setattr(sys, "stderr", terminal := Terminal("has run for 00:", gate))
    with parallelz.using(rc) if kind == "block" else contextlib.nullcontext():
        context = "threads" if kind == "threads" else None
        assert [*method(task, names, ["s3cret"] * 4, n=2, context=context)] == [None] * 4
    assert "item 2 has run for 00:" in terminal.getvalue()
    assert "s3cret" not in terminal.getvalue()
    assert "has run" not in terminal.getvalue().rpartition("4/4")[2]


def test_the_time_left_is_never_zero_while_items_are_left(monkeypatch):
    now_s = 0
    monkeypatch.setattr(progress, "time", SimpleNamespace(monotonic=lambda: now_s))
    monkeypatch.setattr(progress, "last_closed_s", [-1])
    monkeypatch.setattr(sys, "stderr", io.StringIO())

    def figures_at(time_s, done):
        nonlocal now_s
        now_s, bar.done = time_s, done
        bar.show()
        return bar._text(progress.FIGURES_FORMAT).partition(",")[0]

    with progress.Bar(200, "task") as bar:
        assert figures_at(10, 100) == "100/200 [00:10<00:10"
        assert figures_at(20, 199) == "199/200 [00:20<00:01"
        assert figures_at(22, 199) == "199/200 [00:22<?"
        bar.find_oldest = lambda: (range(8, 12), 5)
        assert figures_at(70, 199) == "199/200 [01:10<?"
        assert sys.stderr.getvalue().endswith(
            "\nthe chunk of items 8 to 11 has run for 01:05\n"
        )
        assert figures_at(80, 200) == "200/200 [01:20<00:00"
