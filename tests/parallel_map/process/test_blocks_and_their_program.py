"""The workers of `using` follow the program, and its maps show what failed attempts print."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from helpers_projects import run_project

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


CLEARED_MEMOS = """
import atexit, functools, pathlib, parallelz, lab

@functools.cache
def load():
    return lab.read()

@functools.cache
def first():
    return lab.read()

def both(_):
    return load() + first()

class Model:
    @staticmethod
    @functools.lru_cache
    def load():
        return lab.read()

    def look(self):
        return load() + lab.load() + self.load()

with parallelz.using(n=1):
    for version, cleared in enumerate([None, None, load, lab.load, Model.load, load]):
        pathlib.Path("data").write_text(str(version))
        cleared and cleared.cache_clear()
        print(*parallelz.map(Model.look, [Model()], progress=False))
    for version in "678":
        pathlib.Path("data").write_text(version)
        load.cache_clear()
        print(*parallelz.map(both, [0], progress=False))
atexit.register(load.cache_clear)
"""


@pytest.mark.slow
def test_workers_clear_the_memos_that_the_program_clears_and_no_others(tmp_path) -> None:
    lab = """
        import functools, pathlib
        def read(): return pathlib.Path("data").read_text()
        @functools.cache
        def load(): return read()
    """
    done = run_project(tmp_path, CLEARED_MEMOS, lab=lab)
    assert done.stdout.split() == ["000", "000", "200", "230", "234", "534", "66", "76", "86"]
    assert done.stderr == ""


CONFIGURED_MEMO = """
import parallelz, lab

for first in (2, 5):
    lab.settings.cache_clear()
    with parallelz.Cluster(n=1) as rc, parallelz.using(rc):
        set_ups = [rc.add_initializer, rc[:].apply_sync, rc.add_initializer]
        for rate, set_up in enumerate(set_ups, first):
            lab.settings.cache_clear()
            set_up(lab.configure, rate)
            print(*parallelz.map(lab.rate, [0], progress=False))
"""


@pytest.mark.slow
def test_an_earlier_clear_keeps_what_a_set_up_has_put_into_a_memo(tmp_path) -> None:
    lab = """
        import functools
        @functools.cache
        def settings(): return {"rate": 1}
        def configure(rate): settings()["rate"] = rate
        def rate(_): return settings()["rate"]
    """
    done = run_project(tmp_path, CONFIGURED_MEMO, lab=lab)
    assert done.stdout.split() == ["2", "3", "4", "5", "6", "7"]


MEMO_SET_UP_ON_BOTH_SIDES = """
import pathlib, parallelz, lab

def show():
    print(*parallelz.map(lab.rate, [0], progress=False))

with parallelz.Cluster(n=1) as rc, parallelz.using(rc):
    for rate in "12":  # without a set-up, it does not matter that the program loads again
        pathlib.Path("data").write_text(rate)
        lab.settings.cache_clear()
        lab.settings()
        rc[:]["unrelated"] = rate
        show()
    for rate, set_up in enumerate([rc[:].apply_sync, rc.add_initializer], 3):
        set_up(lab.configure, rate)
        lab.configure(rate)
        show()
    pathlib.Path("data").write_text("5")
    rc[:].apply_sync(lambda: lab.settings.cache_clear())
    show()
"""


@pytest.mark.slow
def test_a_set_up_of_the_program_keeps_the_same_set_up_of_the_workers(tmp_path) -> None:
    lab = """
        import functools, pathlib
        @functools.cache
        def settings(): return {"rate": pathlib.Path("data").read_text()}
        def configure(rate):
            settings.cache_clear()
            settings()["rate"] = rate
        def rate(_): return settings()["rate"]
    """
    done = run_project(tmp_path, MEMO_SET_UP_ON_BOTH_SIDES, lab=lab)
    assert done.stdout.split() == ["1", "2", "3", "4", "5"]
