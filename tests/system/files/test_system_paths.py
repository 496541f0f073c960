"""Names of files are understood as this system spells them."""

import contextlib
import os
import sqlite3
from unittest import mock

from parallelz.system.files import paths


def test_both_spellings_of_an_absolute_name_are_anchored(tmp_path):
    assert all(map(paths.is_anchored, [str(tmp_path), tmp_path.as_posix(), "/data"]))
    assert not any(map(paths.is_anchored, ["", "a", os.path.join("..", "a")]))


def test_questions_about_files_can_be_observed(tmp_path):
    with mock.patch.dict(vars(os.path)), mock.patch("os.stat", wraps=os.stat) as stat:
        paths.route_through_stat()
        answers = os.path.exists(tmp_path), os.path.isdir(tmp_path), os.path.isfile(tmp_path)
    assert (answers, stat.call_count) == ((True, True, False), 3)


def test_sqlite_finds_a_file_by_its_uri(tmp_path):
    path = tmp_path / "Zoë's #1 100%.sqlite"
    address = f"{paths.file_uri(path)}?vfs={paths.SQLITE_WITHOUT_LOCKS}"
    with contextlib.closing(sqlite3.connect(address, uri=True)) as db:
        db.execute("CREATE TABLE t (x)")
    assert path.stat().st_size
