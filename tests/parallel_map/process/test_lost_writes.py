"""A map is refused if its workers end with data that belongs in a file of the program."""

from __future__ import annotations

import contextlib
import ctypes
import functools
import os
import sqlite3
import tempfile
import time
import warnings
from collections.abc import Iterator
from pathlib import Path

import pytest
from helpers_site import wait_until

import parallelz

pytestmark = [
    pytest.mark.process,
    pytest.mark.forks,
    pytest.mark.linux(reason="only its maps fork"),
    pytest.mark.usefixtures("back_end"),
    pytest.mark.filterwarnings("ignore"),  # a filter for everything allows no loss
]

run = functools.partial(parallelz.map, n=2, progress=False)


@pytest.fixture
def fits(tmp_path: Path) -> Iterator[sqlite3.Connection]:
    with contextlib.closing(sqlite3.connect(tmp_path / "fits.db")) as database:
        database.execute("CREATE TABLE fits (star)")
        yield database


@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
def test_uncommitted_rows_are_refused_unless_a_filter_names_them(fits, journal) -> None:
    fits.execute(f"PRAGMA journal_mode = {journal}")

    def insert(star):
        return fits.execute("INSERT INTO fits VALUES (?)", [star]).rowcount

    with pytest.raises(parallelz.UnsafeMap, match=r"changes to '.*fits\.db' are lost"):
        run(insert, [7])
    warnings.filterwarnings("ignore", "a task has changed")
    assert run(insert, [7]) == [1]


@pytest.mark.parametrize("schema", ["temp", "unnamed"])
def test_each_worker_has_its_own_temporary_tables(fits, schema) -> None:
    if schema == "unnamed":
        fits.execute("ATTACH '' AS unnamed")
    fits.execute(f"CREATE TABLE {schema}.scratch (number, padding)")

    def total(factor):
        with fits:
            fits.execute("DELETE FROM scratch")
            rows = ([factor * k] for k in range(5000))
            fits.executemany("INSERT INTO scratch VALUES (?, zeroblob(1000))", rows)
        return summed()

    def summed(_=None):
        return fits.execute("SELECT sum(number) FROM scratch").fetchone()[0]

    expected = [*map(total, range(1, 9))]
    assert run(summed, [0]) == expected[-1:]
    assert run(total, [*range(8, 0, -1)], chunksize=1) == expected[::-1]
    assert summed() == expected[-1]


def test_the_sorted_rows_of_a_cursor_are_not_copied(fits) -> None:
    def unnamed_files(_=None):
        paths = (each for each in Path("/proc/self/fd").iterdir() if each.is_file())
        unnamed = (each for each in paths if "memfd:" not in str(each.readlink()))
        return {k.st_ino for k in map(Path.stat, unnamed) if not k.st_nlink and k.st_size > 1e6}

    with fits:
        fits.executemany("INSERT INTO fits VALUES (randomblob(1000))", [()] * 5000)
    with contextlib.closing(fits.execute("SELECT star FROM fits ORDER BY star")):
        assert unnamed_files()
        assert run(unnamed_files, [0]) == [unnamed_files()]


def test_other_files_without_a_name_stay_shared(fits) -> None:
    fits.execute("CREATE TEMP TABLE scratch (number)")
    with tempfile.TemporaryFile() as file:
        file.truncate(4)
        fd = file.fileno()
        run(lambda k: os.pwrite(fd, b"%d" % k, k), range(4))
        assert file.read() == b"0123"


def left_early(f, *, progress=False):
    results = parallelz.imap(f, range(99), n=1, chunksize=1, progress=progress)
    assert [next(results), next(results)] == [0, 1]
    return results


def never_committing(fits):
    def insert(star):
        fits.execute("INSERT INTO fits VALUES (?)", [star])
        return star

    return insert


def test_an_imap_that_is_closed_early_raises_for_lost_rows(fits) -> None:
    with pytest.raises(parallelz.UnsafeMap, match="are lost"):
        left_early(never_committing(fits)).close()
    with (
        pytest.raises(parallelz.UnsafeMap, match="are lost"),
        left_early(never_committing(fits)),
    ):
        pass


def test_lost_rows_get_one_line_where_nothing_can_be_raised(fits, capsys) -> None:
    left_early(never_committing(fits))
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith("UnsafeMap in an imap that was left early: a task has changed")
    with pytest.raises(KeyError), left_early(never_committing(fits)):
        raise KeyError
    assert capsys.readouterr().err.splitlines() == [line]


def test_a_transaction_that_break_interrupts_is_no_loss(fits, tmp_path: Path, capsys) -> None:
    def insert(star):
        fits.execute("INSERT INTO fits VALUES (?)", [star])
        if star == 2:
            (tmp_path / "waits").touch()
            time.sleep(600)
        fits.commit()
        return star

    with left_early(insert, progress=True):
        wait_until((tmp_path / "waits").exists)
    assert "failure" not in capsys.readouterr().err
    assert fits.execute("SELECT star FROM fits").fetchall() == [(0,), (1,)]


def test_late_commits_and_scratch_tables_lose_nothing(fits) -> None:
    fits.execute("CREATE TEMP TABLE scratch (star)")

    def insert(star):
        fits.execute("INSERT INTO fits VALUES (?)", [star])
        if star % 2:
            fits.commit()
        fits.execute("INSERT INTO scratch VALUES (?)", [star])
        return star

    assert run(insert, range(4), n=1) == [0, 1, 2, 3]
    assert fits.execute("SELECT star FROM fits").fetchall() == [(0,), (1,), (2,), (3,)]


def test_scratch_tables_may_be_used_in_a_transaction_of_the_program(fits) -> None:
    fits.execute("CREATE TEMP TABLE scratch (star)")
    fits.execute("INSERT INTO fits VALUES (1)")
    assert run(lambda k: fits.execute("INSERT INTO scratch VALUES (?)", [k]).rowcount, [7]) == [
        1
    ]


def test_bytes_in_a_buffer_of_c_are_refused_unless_tasks_flush(tmp_path: Path) -> None:
    libc, path = ctypes.CDLL(None), tmp_path / "solver.log"
    libc.fopen.restype = ctypes.c_void_p
    log = ctypes.c_void_p(libc.fopen(bytes(path), b"a"))

    def write(flushes):
        libc.fputs(b"x", log)
        return libc.fflush(log) if flushes else 0

    try:
        assert run(write, [True] * 3) == [0] * 3
        assert path.read_text() == "xxx"
        with pytest.raises(parallelz.UnsafeMap, match=r"solver\.log.*Their data is lost"):
            run(write, [False] * 3)
        assert path.read_text() == "xxx"
    finally:
        libc.fclose(log)


def test_each_worker_may_load_the_same_part_of_a_file(tmp_path: Path) -> None:
    (path := tmp_path / "names").write_text("Vega\nDeneb\nAltair\n")
    with path.open() as file:
        names = []

        def name_of(number):
            while len(names) <= number:
                names.append(file.readline().strip())
            return names[number]

        assert run(name_of, [0, 1, 2] * 4) == ["Vega", "Deneb", "Altair"] * 4
