"""The garbage collector goes on after it was paused."""

from __future__ import annotations

import gc
import os

import pytest

from parallelz.system.memory.gc_pause import collection_paused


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
