"""Tasks whose programs share a folder see each other's logs at any stage."""

from __future__ import annotations

import os

from parallelz import Cache
from parallelz.cache.files import Files
from parallelz.cache.folders import ProgramFolders
from parallelz.serialize.fingerprints.uses import CONTENT, MISSING, TREE, Surroundings

LOG = os.path.join("case", "log")


def test_the_log_of_another_task_counts_only_after_an_edit(tmp_path):
    (tmp_path / "case").mkdir()
    shelf, stored = Cache(tmp_path / "cache")._shelf("f", b"digest"), {}

    def write(text):
        (tmp_path / LOG).write_text(text)
        here = Surroundings(str(tmp_path))
        here.stamp((CONTENT, LOG))  # it waits until the file is old enough for a stamp
        return here.state((CONTENT, LOG))

    def store(task, state, written=()):
        programs = ProgramFolders(shelf, Files.local(str(tmp_path), tmp_path / "digests"))
        stored[task] = programs.state_of(({LOG: state}, {LOG: (MISSING, b"")}), written)
        shelf.add(programs.marks.items(), "f", {})

    def changes(task):
        shelf.refresh()
        here = Files.local(str(tmp_path), tmp_path / "digests")
        return [*ProgramFolders(shelf, here).changes({(TREE, "case"): stored[task]}, here.has)]

    store("early", write(""))
    stamp, digest = write("done")
    store("writer", (b"", digest), [LOG])  # it reports while the file is too new for a stamp
    store("late", (stamp, digest))
    assert changes("early") == changes("late") == []
    write("edited")
    assert changes("early") == changes("late") == [f"{LOG} has changed"]
