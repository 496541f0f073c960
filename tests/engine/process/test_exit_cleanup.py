"""What the engines of a `Cluster` clean up when it stops, and what they leave alone."""

import gzip
import logging
import zipfile

import pytest

from parallelz import Cluster

pytestmark = [pytest.mark.process, pytest.mark.linux(reason="other engines are no forks")]

MODULE = """
import atexit, pathlib, zipfile
atexit.register(pathlib.Path("of module").touch)
archive = zipfile.ZipFile("module.zip", "w")
"""

CELL = """
import atexit, gzip, pathlib, sys, zipfile
sys.path.insert(0, ".")
from solver import archive
atexit.register(pathlib.Path("of task").touch)
atexit.register(lambda: 1 / 0)
atexit.unregister(atexit.register(pathlib.Path("withdrawn").touch))
plain = open("rows.gz", "ab")
rows = gzip.open(plain, "wt")
rows.write("row")
plots = zipfile.ZipFile("plots.zip", "w")
plots.writestr("first", "plot")
stale = open("result", "w")
stale.write("bad")
pathlib.Path("result").write_text("good")
"""


def test_only_the_handlers_and_files_of_tasks_are_finished(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "solver.py").write_text(MODULE)
    with Cluster(1, profile_dir=tmp_path / "profile", store="none") as rc:
        rc[0].execute(CELL, block=True)
    marks = [(tmp_path / name).exists() for name in ("of task", "of module", "withdrawn")]
    assert marks == [True, False, False]
    assert gzip.decompress((tmp_path / "rows.gz").read_bytes()) == b"row"
    with zipfile.ZipFile("plots.zip") as plots:
        assert plots.read("first") == b"plot"
    assert (tmp_path / "result").read_text() == "good"
    assert (tmp_path / "module.zip").read_bytes() == b""


SLOW_CELL = """
import atexit, os, time
@atexit.register
def save():
    while not os.path.exists("announced"):
        time.sleep(0.02)
    os.rename("announced", "saved")
"""


def test_the_wait_for_a_slow_handler_is_announced(tmp_path, monkeypatch):
    def note(record: logging.LogRecord) -> bool:
        if "Waiting for an exit handler" in record.getMessage():
            (tmp_path / "announced").touch()
        return True

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(logging.getLogger("parallelz.launch.local.engines"), "filters", [note])
    config = {"Cluster": {"stop_grace_s": 30}}
    with Cluster(1, profile_dir=tmp_path / "profile", store="none", config=config) as rc:
        rc[0].execute(SLOW_CELL, block=True)
    assert (tmp_path / "saved").exists()
    assert not [*tmp_path.rglob("*.exiting")]
