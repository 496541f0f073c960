from __future__ import annotations

import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from helpers_systems import OWN_TERMINAL, press_ctrl_c
from helpers_variants import extended

from parallelz.cli import common, demo
from parallelz.cli.demo_work import FileCounts

COMMAND = (
    sys.executable,
    "-m",
    "parallelz.cli.ipclusterz",
    "demo",
    "-n",
    "2",
)
TIMEOUT_S = 120.0
FOUND = (
    "Found 39 of 40 results of sample_error in the cache\n"
    "Found 40 of 60 results of sample_error in the cache\n"
)


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("files", ["60", *extended("300")])
def test_the_demo_reports_and_leaves_a_picture_and_a_database(
    tmp_path: Path, files: str
) -> None:
    done = subprocess.run(
        [*COMMAND, "--files", files, "--output", str(tmp_path)],
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, FOUND)
    assert done.stdout.count("   check  ") == 6
    assert len(done.stdout.splitlines()) <= 35
    assert {path.name for path in tmp_path.iterdir()} == {"imports.png", "history.sqlite"}
    assert (tmp_path / "imports.png").read_bytes().startswith(b"\x89PNG")
    with closing(sqlite3.connect(tmp_path / "history.sqlite")) as database:
        (count,) = database.execute("SELECT count(*) FROM tasks").fetchone()
    assert count > 1
    assert f" {count}, with " in done.stdout


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("after", ["1. Map", *extended("parallelz", "3. Graph")])
def test_an_interrupt_ends_it_with_one_line(tmp_path: Path, after: str) -> None:
    process = subprocess.Popen(
        [*COMMAND, "--files", "100", "--output", str(tmp_path)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        **OWN_TERMINAL,
    )
    with process:
        assert process.stdout is not None
        assert process.stderr is not None
        for line in process.stdout:
            if line.startswith(after):
                break
        press_ctrl_c(process)
        process.stdout.read()
        said = process.stderr.read()
    # With `-m`, Python ends by the signal if that arrived inside an `exec`, for example while a
    # dataclass was being defined, even if the exception was handled. To shells, it is the same.
    assert process.returncode in (common.INTERRUPTED, -signal.SIGINT)
    assert said.removeprefix(FOUND).strip().splitlines() == [
        "ipclusterz demo: interrupted; everything that it started has ended"
    ]


@pytest.mark.process
def test_a_sweep_in_which_no_worker_dies_fails_its_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(demo, "SAMPLE_SIZES", [1])
    with pytest.raises(demo.DemoError, match="only that cell was lost"):
        demo.resume_sweep(1, [FileCounts("a.py", 0, 0, 7, (), is_parsed=True)], tmp_path)


def test_what_is_not_installed_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(demo, "NEEDED", ("numpy", "no_such_package"))
    with pytest.raises(demo.DemoError, match=r"needs no_such_package: pip install"):
        demo.check_needed()


@pytest.mark.parametrize("shell", [None, "/usr/bin/sqlite3"])
def test_the_command_to_look_at_the_database_says_what_it_does(
    monkeypatch: pytest.MonkeyPatch, shell: str | None
) -> None:
    monkeypatch.setattr("shutil.which", lambda _: shell)
    command = demo.sql_command(Path("a/b.sqlite"), "SELECT 1")
    assert (str(Path("a/b.sqlite")) if shell else "a/b.sqlite") in command
    assert "SELECT 1" in command
    assert command.startswith("sqlite3" if shell else "python")
