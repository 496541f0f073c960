"""Command lines for ipyparallel mean the same to our commands."""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import Any

import pytest

from parallelz.cli import configured, ipclusterz, ipcontrollerz, ipenginez
from parallelz.compat import flags

PROGRAMS = {"ipclusterz": ipclusterz, "ipcontrollerz": ipcontrollerz, "ipenginez": ipenginez}


def understood(line: str) -> dict[str, Any]:
    """Return the arguments with which a command would run."""
    program, *argv = shlex.split(line)
    found: dict[str, Any] = {}
    configured.main(
        PROGRAMS[program].build_parser(), lambda args: found.update(vars(args)), argv
    )
    return {name: each for name, each in found.items() if name not in ("argv", "parser")}


@pytest.mark.parametrize(
    ("theirs", "ours"),
    [
        ("ipclusterz start --n=4 --delay 2 --debug", "ipclusterz start -n 4"),
        ("ipclusterz engines --n 4 --daemonize=True", "ipclusterz engines -n 4 --daemonize"),
        ("ipclusterz start --daemonize=False --clean-logs=True", "ipclusterz start"),
        ("ipclusterz start --engines=MPIEngineSetLauncher", "ipclusterz start --engines=mpi"),
        ("ipclusterz start -- --ip=* --nodb", "ipclusterz start --ip=* --store=none"),
        ("ipclusterz stop --signal=9 --quiet --all", "ipclusterz stop --all"),
        ("ipcontrollerz --init --sqlitedb --ping=9000", "ipcontrollerz --store=sqlite"),
        ("ipcontrollerz --log-to-file --restore", "ipcontrollerz --reuse"),
        ("ipenginez --location=node1 --timeout 60 --log-level=20", "ipenginez"),
        ("ipenginez --mpi -s first.py", "ipenginez --mpi=mpi4py --startup=first.py"),
        ("ipenginez --mpi other --c 'x = 1'", "ipenginez --mpi=other -c 'x = 1'"),
        # Abbreviations of our own flags stay unambiguous.
        ("ipenginez --t 2 --debug 0", "ipenginez --threads=2 --debug-memory=0"),
    ],
)
def test_both_spellings_mean_the_same(theirs: str, ours: str) -> None:
    assert understood(theirs) == understood(ours)


def test_directories_are_entered_but_leave_other_paths_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path)
    for name in ("IPYTHONDIR", "PWD"):
        monkeypatch.setenv(name, "before")
    args = understood("ipenginez --work-dir work --ipython-dir=home --profile-dir=p")
    assert Path.cwd() == tmp_path / "work"
    assert Path(os.environ["IPYTHONDIR"]) == tmp_path / "home"
    assert Path(args["profile_dir"]) == tmp_path / "p"


def test_the_manual_lists_each_flag_without_effect() -> None:
    page = (Path(__file__).parents[2] / "docs" / "api" / "options.md").read_text("utf-8")
    tables = [flags._OF_ALL, *flags._BY_COMMAND.values()]
    idle = {name for table in tables for name, flag in table.items() if not flag.today}
    assert [name for name in idle if f"`{name}`" not in page] == []
