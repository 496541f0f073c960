"""A history that its reader may not change, as in an archive or a colleague's profile."""

import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
from helpers_store import end, submission
from helpers_systems import IS_ROOT

from parallelz.store.sqlite.store import SqliteStore

pytestmark = pytest.mark.posix(reason="it uses modes of files")

READ = """
import pathlib, sys
from parallelz.store.sqlite.reader import SqliteReader
from parallelz.store.sqlite.reader import up_to_date

for path in map(pathlib.Path, sys.argv[1:]):
    with up_to_date(path) as readable:
        print(len(SqliteReader(path).query({}, [])), len(SqliteReader(readable).query({}, [])))
"""
READ_AND_RECORD = """
import pathlib, sqlite3, sys
from parallelz.store.interface import Run
from parallelz.store.sqlite.store import SqliteStore

path = pathlib.Path(sys.argv[1])
path.chmod(0o400)
db = sqlite3.connect(path)
db.execute("SELECT * FROM tasks").fetchall()
db.close()
path.chmod(0o600)
SqliteStore(path).begin_run(Run("next", "cluster"), 0.0)
"""
RIGHTS = "-dac_override,-dac_read_search"  # with them, root ignores permissions
BOUND = ["setpriv", f"--bounding-set={RIGHTS}", f"--inh-caps={RIGHTS}"] * IS_ROOT


@pytest.fixture(autouse=True)
def permissions_hold():
    if BOUND and (not shutil.which("setpriv") or subprocess.call([*BOUND, "true"])):
        pytest.skip("root cannot give up its rights here")


def test_what_another_reader_has_left_does_not_stop_recording(tmp_path):
    SqliteStore(tmp_path / "db").close()
    subprocess.run([*BOUND, sys.executable, "-c", READ_AND_RECORD, tmp_path / "db"], check=True)


def test_a_file_that_may_be_half_written_is_refused(tmp_path):
    (tmp_path / "live").mkdir()
    with closing(SqliteStore(tmp_path / "live/db")) as store:
        store.apply([submission(1), end(1)])
    with closing(sqlite3.connect(tmp_path / "live/db")) as db:  # as 0.3.0 did during a stop
        db.execute("PRAGMA journal_mode = DELETE")
        db.execute("DELETE FROM task_rows")
        path = shutil.copytree(tmp_path / "live", tmp_path / "killed") / "db"
    command = [*BOUND, sys.executable, "-c", READ, path]
    path.chmod(0o400)
    assert b"make the copies writable" in subprocess.run(command, capture_output=True).stderr
    path.chmod(0o600)
    assert subprocess.check_output(command) == b"1 1\n"


def test_it_is_read_whole_and_nothing_is_left_behind(tmp_path):
    for name in ("running", "stopped"):
        (tmp_path / name).mkdir()
    with closing(SqliteStore(tmp_path / "stopped/db")) as store:
        store.apply([submission(1), end(1)])
        shutil.copytree(tmp_path / "stopped", tmp_path / "killed")
    shutil.copytree(tmp_path / "killed", tmp_path / "log", ignore=lambda *_: ["db-shm"])
    paths = []
    for state in ("stopped", "killed", "log"):
        for file_mode, folder_mode in ((0o400, 0o500), (0o400, 0o700), (0o600, 0o500)):
            folder = shutil.copytree(tmp_path / state, tmp_path / f"{len(paths)} ?#%")
            for file in folder.iterdir():
                file.chmod(file_mode)
            folder.chmod(folder_mode)
            paths.append(folder / "db")
    with closing(SqliteStore(tmp_path / "running/db")) as store:
        store.apply([submission(1), end(1)])
        for file in tmp_path.glob("running/*"):
            file.chmod(0o400)
        paths.append(tmp_path / "running/db")
        before = sorted(tmp_path.glob("*/*"))
        output = subprocess.check_output(
            [*BOUND, sys.executable, "-c", READ, *paths], text=True
        )
        assert output.splitlines() == ["1 1"] * len(paths)
        assert sorted(tmp_path.glob("*/*")) == before
