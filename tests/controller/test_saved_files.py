"""The thread that writes saved results."""

from __future__ import annotations

import os
import stat
import threading

from parallelz.client.saved.hosts import ask_here
from parallelz.client.saved.results import Results
from parallelz.controller.history import saving
from parallelz.controller.history.recording import Recording
from parallelz.controller.history.saved_files import SavedFiles, Written
from parallelz.protocol.messages import TaskEnded
from parallelz.store import saved_maps


def test_ends_that_arrive_during_a_sync_share_the_next_one(tmp_path, monkeypatch):
    about = saved_maps.About("x", "f", 100, None, ordered=True, return_exceptions=False)
    folder = str(saved_maps.create(about, tmp_path / "saved"))
    has_begun, may_end, told_counts = threading.Event(), threading.Event(), []

    def slow_sync(descriptor):
        if stat.S_ISREG(os.fstat(descriptor).st_mode):
            told_counts.append(len(files.outcomes))
            has_begun.set()
            may_end.wait(60)

    monkeypatch.setattr(os, "fsync", slow_sync)
    files = SavedFiles(lambda: None)
    for item in range(100):
        files.put([(folder, (item, TaskEnded(f"a-{item}", "ok", 0, data=b"1"), ()))])
        assert has_begun.wait(60)
    may_end.set()
    files.finish()
    assert ([*files.outcomes], told_counts) == ([Written(1, {}), Written(99, {})], [0, 1])
    assert Results(ask_here, folder, "x").done_count() == 100


def test_a_backlog_ends_and_users_are_warned_if_writing_fails(tmp_path, monkeypatch):
    monkeypatch.setattr(saving, "BACKLOG_BYTES_MAX", 15)
    saver, passed = saving.Saving(recording := Recording(None)), []
    for item in range(2):
        assert not saver.is_behind
        saver.ending["a-0"] = (str(tmp_path / "not/mounted/map"), item)
        saver.save([(TaskEnded("a-0", "ok", 0), [bytes(10)])], None, lambda: passed.append(1))
    assert (saver.is_behind, passed) == (True, [])
    saver.finish()
    assert (saver.is_behind, passed) == (False, [1, 1])
    (notice,) = recording.notices
    assert "cannot be reached" in notice.text
