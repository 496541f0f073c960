"""The garbage collector goes on after it was paused, and does not search new modules."""

from __future__ import annotations

import gc
import os
import sys
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from parallelz.system.memory.gc_pause import collection_paused, import_at_once


def test_two_threads_that_pause_it_never_leave_it_off(monkeypatch: pytest.MonkeyPatch) -> None:
    first, is_enabled = collection_paused(), gc.isenabled

    def look() -> bool:
        was_enabled = is_enabled()
        if not was_enabled:  # the other thread gets its turn here
            first.__exit__(None, None, None)
        return was_enabled

    first.__enter__()
    monkeypatch.setattr(gc, "isenabled", look)
    with collection_paused():
        pass
    monkeypatch.undo()
    is_on = gc.isenabled()
    gc.enable()
    assert is_on


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system cannot fork")
def test_it_is_on_in_a_process_that_another_thread_has_forked() -> None:
    with collection_paused():
        pid = os.fork()
        if not pid:
            os._exit(gc.isenabled())
    _, status = os.waitpid(pid, 0)
    assert os.waitstatus_to_exitcode(status) == 1


def test_it_pauses_in_the_block() -> None:
    with collection_paused():
        assert not gc.isenabled()
    assert gc.isenabled()


class Cycle:
    def __init__(self) -> None:
        self.itself = self


@pytest.fixture
def large(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Return the name of a module whose import would start several collections."""
    source = "import gc\nbefore = gc.get_stats()\nrows = [[k] for k in range(50_000)]\n"
    (tmp_path / "many_rows.py").write_text(f"{source}after = gc.get_stats()\n", "utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    gc.unfreeze()
    yield "many_rows"
    sys.modules.pop("many_rows", None)
    gc.unfreeze()
    gc.enable()


def test_what_is_imported_at_once_becomes_old_without_a_search(large: str) -> None:
    import_at_once(large)
    module = sys.modules[large]
    assert module.before == module.after
    assert gc.get_count()[0] < 1000
    assert (gc.isenabled(), gc.get_freeze_count()) == (True, 0)


def test_the_young_garbage_of_the_program_does_not_become_old(large: str) -> None:
    gc.collect(0)
    dropped = weakref.ref(Cycle())
    import_at_once(large)
    assert dropped() is None


def test_what_the_program_has_frozen_stays_so(large: str) -> None:
    gc.freeze()
    import_at_once(large)
    assert gc.get_freeze_count() > 0


def test_a_disabled_collector_neither_runs_nor_is_enabled(large: str) -> None:
    gc.disable()
    stats = gc.get_stats()
    import_at_once(large)
    assert (gc.isenabled(), gc.get_stats()) == (False, stats)


def test_ctrl_c_leaves_nothing_frozen(large: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(freeze: Callable[[], None] = gc.freeze) -> None:
        freeze()
        raise KeyboardInterrupt

    monkeypatch.setattr(gc, "freeze", interrupted)
    with pytest.raises(KeyboardInterrupt):
        import_at_once(large)
    assert (gc.isenabled(), gc.get_freeze_count()) == (True, 0)
