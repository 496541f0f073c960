"""The workers of `using` follow the program, and its maps show what failed attempts print."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

import parallelz

pytestmark = [pytest.mark.process, pytest.mark.filterwarnings("error")]


@pytest.fixture
def block(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    (tmp_path / "first").mkdir()
    monkeypatch.chdir(tmp_path / "first")
    monkeypatch.setenv("FILTER", "red")
    with parallelz.using(n=1, startup_code="import os; os.environ['PORT'] = '8001'"):
        yield


def on_worker(function):
    return parallelz.map(lambda _: function(), [0], progress=False)[0]


@pytest.mark.posix(reason="Windows cannot delete a working directory")
@pytest.mark.usefixtures("block")
def test_workers_follow_the_directory_and_the_variables(tmp_path, monkeypatch) -> None:
    def look():
        return Path("input").read_text(), os.getenv("FILTER"), os.getenv("PORT")

    for text, name, value in (
        ("a", "first", "green"),
        ("b", "other", None),
        ("c", "other", "red"),
    ):
        shutil.rmtree(tmp_path / name, ignore_errors=True)  # its namesake is a new directory
        (tmp_path / name).mkdir()
        os.chdir(tmp_path / name)
        Path("input").write_text(text)
        monkeypatch.setenv("FILTER", value) if value else monkeypatch.delenv("FILTER")
        monkeypatch.setenv("PORT", text)
        assert on_worker(look) == (text, value, "8001")
    on_worker(lambda: os.environ.update(FILTER="mine"))
    shutil.rmtree(tmp_path / "other")
    assert on_worker(lambda: (os.listdir(), os.environ["FILTER"])) == ([], "mine")
    os.chdir(tmp_path)


@pytest.mark.usefixtures("block")
def test_prints_of_failed_attempts_arrive(capsys) -> None:
    def fit(star):
        attempt = len([*Path().glob(f"{star}-*")])
        Path(f"{star}-{attempt}").touch()
        if attempt < 2:
            print(star, "failed", attempt)
            raise ArithmeticError
        return star

    for run, star in (parallelz.map, "Vega"), (parallelz.imap, "Deneb"):
        assert [*run(fit, [star], retries=2, progress=False)] == [star]
        assert capsys.readouterr().out == f"{star} failed 0\n{star} failed 1\n"
