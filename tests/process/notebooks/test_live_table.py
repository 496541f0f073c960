"""The live table of notebooks, without a browser."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from helpers_gate import wait_at

from parallelz import Client, Cluster, RemoteError

pytestmark = pytest.mark.process

TIMEOUT_S = 30


def wait_for(widget: Any, is_wanted: Callable[[dict[str, Any]], bool]) -> None:
    """Wait until the table shows something."""
    has_come = threading.Event()

    def look(_: object = None) -> None:
        if is_wanted(widget.shown):
            has_come.set()

    widget.observe(look, "shown")
    look()
    assert has_come.wait(TIMEOUT_S), widget.shown
    widget.unobserve(look, "shown")


def forever(begun: Path) -> None:
    begun.touch()
    while True:
        pass


def press(widget: Any, action: str, engine: str) -> None:
    """Do what the browser does when a button is clicked."""
    widget._handle_custom_msg({"action": action, "engine": engine}, [])


def test_the_table_follows_the_engines_and_its_buttons_work(tmp_path: Path) -> None:
    with Cluster(n=1, profile_dir=tmp_path, store="none") as rc:
        widget = rc.widget()
        running = rc[0].apply_async(forever, tmp_path / "begun")
        wait_at(tmp_path / "begun")  # the engine counts as busy before that
        wait_for(
            widget, lambda shown: [e[2:4] for e in shown["engines"]] == [["busy", "forever"]]
        )
        assert widget.shown["text"] == "1 engine; tasks: 1 running, 0 queued, 0 waiting"
        press(widget, "interrupt", "0")
        with pytest.raises(RemoteError, match="KeyboardInterrupt"):
            running.get(TIMEOUT_S)
        press(widget, "restart", "0")
        wait_for(widget, lambda shown: [each[0] for each in shown["engines"]] == ["1"])
        press(widget, "interrupt", "0")
        wait_for(widget, lambda shown: "interrupt failed: No such engine: 0" in shown["text"])
        widget.close()
        other = rc.widget()
    wait_for(other, lambda shown: not shown["engines"])
    other.close()


def test_without_anywidget_there_is_a_table_that_does_not_change(
    rc: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "anywidget", None)
    monkeypatch.delitem(sys.modules, "parallelz.client.live_table", raising=False)
    with pytest.warns(UserWarning, match="pip install anywidget"):
        assert rc.widget() is rc
