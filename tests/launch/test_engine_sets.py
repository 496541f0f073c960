"""Sets of engines come and go while another thread asks about them."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from parallelz.engine.options import EngineOptions
from parallelz.errors import ClusterError
from parallelz.launch import engine_sets
from parallelz.launch.engine_sets import EngineSets
from parallelz.launch.launcher import LaunchContext


def changing_facts() -> AbstractContextManager[Any]:
    raise ClusterError("the cluster was stopped")


def test_sets_may_come_while_others_are_asked() -> None:
    sets = EngineSets(changing_facts)

    def another_comes() -> str:
        sets._sets[str(len(sets._sets))] = engines
        return ""

    engines: Any = SimpleNamespace(
        why_waiting=another_comes, why_silent=another_comes, shortfall=another_comes
    )
    another_comes()
    assert sets.why_waiting() == sets.why_silent() == ""
    sets.check_shortfall()
    assert len(sets.by_id()) == 8


def test_nobody_waits_for_engines_that_could_not_be_started(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def start() -> None:
        raise ClusterError("the queue is closed")

    refused = SimpleNamespace(state="before", start=start, n=1)
    launcher: Any = lambda *_, **__: refused  # noqa: E731
    launcher.needs_network = lambda _: False
    monkeypatch.setattr(engine_sets, "engine_launcher", lambda _: launcher)
    facts = SimpleNamespace(is_stopping=False, engine_sets={})
    sets = EngineSets(lambda: nullcontext(facts))  # type: ignore[arg-type, return-value]
    place = LaunchContext(Path(), "", None, "")
    with pytest.raises(ClusterError, match="the queue is closed"):
        sets.launch(place, 1, None, EngineOptions(), launcher="slurm", launcher_options={})
    assert not sets.may_get_engines()
    assert sets.by_id() == {}


def test_two_threads_may_stop_the_same_set() -> None:
    sets = EngineSets(changing_facts)

    def stop(_: float) -> None:
        sets._sets.clear()

    engines: Any = SimpleNamespace(
        terminate=lambda: None, stop=stop, options=EngineOptions(), to_facts=lambda: None
    )
    sets._sets["1"] = engines
    assert sets.stop("1") == {}
