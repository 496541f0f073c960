"""Modules in the working directory: the user's are found, and none replaces a standard one."""

import os
import sys

import pytest

from parallelz import Cluster

pytestmark = pytest.mark.process


def test_engines_import_own_modules_but_no_namesakes_of_standard_ones(tmp_path, monkeypatch):
    work = tmp_path / "work"
    work.mkdir()
    for name in sys.stdlib_module_names:
        (work / f"{name}.py").write_text("raise RuntimeError('not the standard module')")
    for name in ("first", "second"):
        (work / f"{name}_of_mine.py").write_text(f"VALUE = {name!r}")
    monkeypatch.setattr(sys, "path", [*filter(None, sys.path)])  # as in a script elsewhere
    monkeypatch.chdir(work)
    with Cluster(n=1, profile_dir=tmp_path / "profile") as rc:
        engine = rc[0]
        engine.execute("import csv, fractions, first_of_mine", block=True)
        engine.apply_sync(os.chdir, tmp_path)
        engine.execute("import second_of_mine", block=True)
        engine.execute("values = first_of_mine.VALUE, second_of_mine.VALUE", block=True)
        assert engine["values"] == ("first", "second")
        assert rc.db_query({})
