"""A call that you wait for shows its output, its first failure, and why it stands still."""

import io
import logging
import sys
import time
import warnings
from pathlib import Path

import numpy as np
import pytest
from helpers_gate import wait_at

from parallelz import CompositeError
from parallelz.client.results import call_display
from parallelz.display import progress
from parallelz.serialize.modules.program_settings import _SETTINGS
from parallelz.system.output import log_relay

pytestmark = pytest.mark.process


class Reader(io.StringIO):
    """A stream that opens a gate as soon as it has got a text."""

    def __init__(self, text, gate):
        super().__init__()
        self._text, self._gate = text, gate

    def write(self, text):
        count = super().write(text)
        if self._text in self.getvalue():
            self._gate.touch()
        return count


@pytest.fixture
def gate(tmp_path, monkeypatch):
    monkeypatch.setattr(call_display, "PATIENCE_S", 0.0)
    monkeypatch.setattr(progress, "LINE_PERIOD_S", 0.0)
    yield tmp_path / "gate"
    (tmp_path / "gate").touch()


@pytest.mark.parametrize("has_bar", [False, True])
def test_a_line_appears_whole_and_once_while_its_task_runs(lv, gate, monkeypatch, has_bar):
    def work(path):
        print("first", "line")
        print("second", end=" ", flush=True)
        wait_at(path)
        print("line")

    monkeypatch.setattr(sys, "stdout", shown := Reader("first line", gate))
    lv.map_sync(work, [gate], progress=has_bar)
    lines = [line.partition("] ")[2] for line in shown.getvalue().splitlines()]
    assert lines == ["first line", "second line"]


def test_log_records_appear_once_while_their_task_runs(lv, gate, monkeypatch):
    def work(path):
        logging.getLogger("solver").warning("begun")
        wait_at(path)
        logging.getLogger("solver").warning("done")

    # The other tests keep pytest's handlers from engines.
    setting = _SETTINGS["logging"]._replace(read=lambda _: log_relay.wanted_levels())
    monkeypatch.setitem(_SETTINGS, "logging", setting)
    logger, handler = logging.getLogger("solver"), logging.StreamHandler(Reader("begun", gate))
    logger.addHandler(handler)
    try:
        lv.apply_sync(work, gate)
    finally:
        logger.removeHandler(handler)
    assert handler.stream.getvalue() == "begun\ndone\n"


def test_the_first_failure_appears_while_others_run(lv, gate, monkeypatch):
    def work(name, path):
        wait_at(path) if name == "good" else int(name)

    monkeypatch.setattr(sys, "stderr", shown := Reader("failed for item", gate))
    with pytest.raises(ValueError, match="bad"):
        lv.map_sync(work, ["bad", "good"], [gate] * 2)
    (line,) = shown.getvalue().splitlines()
    assert line.startswith("work failed for item 0 ('bad', ")


def test_a_bar_shows_warnings_once_however_often_you_wait(lv, capsys):
    result = lv.apply_async(lambda: warnings.warn("no fit", RuntimeWarning, stacklevel=1))
    result.wait_interactive()
    result.wait_interactive()
    assert capsys.readouterr().err.count("RuntimeWarning: no fit") == 1


def test_a_bar_that_stands_still_names_earlier_tasks(rc, gate, monkeypatch):
    lv = rc.load_balanced_view()
    earlier = lv.map_async(wait_at, [gate] * 6)
    monkeypatch.setattr(sys, "stderr", shown := Reader("rc.cancel()", gate))
    assert lv.map_sync(abs, [-1], progress=True) == [1]
    assert "6 unfinished tasks from earlier calls" in shown.getvalue()
    earlier.get()


def test_a_bar_gives_no_reason_while_its_task_or_an_earlier_stage_runs(lv, gate):
    first = lv.map_async(wait_at, [gate], keep=True)
    second = lv.map_async(str, first)
    while "has been running" not in lv.client.why(second.msg_ids[0]):
        first.wait(0.01)
    reasons = []
    for result in first, second:
        progress = call_display._Progress(result, "", None)
        progress._ask()
        while progress._questions:
            result.wait(0.01)
            progress._explain()
        reasons.append(progress._bar.reason)
    gate.touch()
    second.get()
    assert reasons == ["", ""]


def test_a_bar_counts_the_failures_inside_chunks(lv, capsys):
    lv.map_sync(int, "1x2y3z", chunksize=3, return_exceptions=True, progress=True)
    assert "3 failures" in capsys.readouterr().err


@pytest.mark.parametrize("options", [{}, {"chunksize": 7}, {"seed": 1}])
@pytest.mark.parametrize(
    ("make", "text"),
    [
        (int, "37"),
        (lambda k: Path(f"{k}.csv"), "Path('37.csv')"),
        (lambda k: (k, k), "(37, 37)"),
    ],
)
def test_an_error_shows_its_item(lv, make, text, options):
    bad = make(37)

    def check(item):
        if item == bad:
            raise ValueError("broken")
        return 1

    with pytest.raises(ValueError, match="broken") as raised:
        lv.map_sync(check, [*map(make, range(60))], **options)
    *_, item, advice = raised.value.__notes__
    assert item.startswith("Arguments of item 37: ")
    assert item.endswith(text)
    assert "return_exceptions=True" in advice


def test_large_items_are_shown_briefly(lv):
    items = [np.zeros((300, 300)), "a" * 10**6 + "end", b"b" * 10**6, [time] * 1000]
    with pytest.raises(CompositeError) as raised:
        lv.map_sync(lambda _: 1 / 0, items)
    notes = [each.__notes__[-1] for each in raised.value.failures]
    assert notes[0].endswith("<ndarray (300, 300)>")
    assert notes[1].endswith("aend'")
    assert max(map(len, notes)) < 350
