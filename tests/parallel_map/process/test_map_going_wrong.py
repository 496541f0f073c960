"""What an error or Ctrl-C leaves of `parallelz.map`, and the results of `parallelz.imap`."""

import itertools
import os
import subprocess
import sys
import time

import numpy as np
import psutil
import pytest

import parallelz
from parallelz.parallel_map.bare import display
from parallelz.parallel_map.cluster import choice as cluster_choice

pytestmark = pytest.mark.process

QUIET = {"n": 1, "progress": False}


@pytest.mark.parametrize("chunksize", [None, 4])
@pytest.mark.parametrize("length", [1, 200_000])
@pytest.mark.usefixtures("back_end")
def test_an_error_has_all_finished_results(chunksize, length):
    def fit(number):
        return np.full(length, 1 / (10 - number))

    with pytest.raises(ZeroDivisionError) as raised:
        parallelz.map(fit, range(11), chunksize=chunksize, **QUIET)
    results = raised.value.results
    assert {k: v[0] for k, v in results.items()} == {k: 1 / (10 - k) for k in range(10)}
    assert all(each.flags.writeable for each in results.values())
    assert "10 results had finished" in raised.value.__notes__[-1]


@pytest.mark.usefixtures("back_end")
def test_a_crash_has_them_too():
    with pytest.raises(parallelz.EngineError) as raised:
        parallelz.map(lambda x: x or os._exit(1), [5, 6, 0], **QUIET)
    assert raised.value.results == {0: 5, 1: 6}


@pytest.mark.usefixtures("back_end")
def test_results_of_the_users_exception_stay_but_not_those_of_a_nested_map():
    def fit(number):
        if not number:
            error = ValueError()
            error.results = "mine"
            raise error
        return number

    def nested(number):
        return number or parallelz.map(lambda x: 1 / x, [1, 2, 0], **QUIET)

    with pytest.raises(ValueError, match="1 result had finished") as raised:
        parallelz.map(fit, [7, 0], **QUIET)
    assert (raised.value.results, raised.value.parallelz_results) == ("mine", {0: 7})
    with pytest.raises(ZeroDivisionError) as raised:
        parallelz.map(nested, [7, 0], **QUIET)
    assert raised.value.results == {0: 7}


INTERRUPTED = """
import os, signal, time, parallelz
from parallelz.parallel_map import map_errors

map_errors.ANSWER_TIMEOUT_S = 30  # for a busy computer
program = os.getpid()

def never_converges():
    time.sleep(2)
    os.kill(program, signal.SIGINT)
    time.sleep(600)

def fit(star):
    return never_converges() if star == "Vega" else 1

list(parallelz.{}(fit, ["Sirius", "Vega", "Rigel"], n=1, progress=False))
"""


@pytest.mark.posix(reason="it sends SIGINT")
@pytest.mark.parametrize(
    ("method", "back_end"),
    [("map", "bare"), ("map", "cluster"), ("imap", "cluster")],
    indirect=["back_end"],
)
def test_ctrl_c_shows_the_item_and_its_lines(tmp_path, method, back_end):
    (script := tmp_path / "script.py").write_text(INTERRUPTED.format(method))
    done = subprocess.run([sys.executable, script], capture_output=True, text=True, check=False)
    assert "Item 1 ('Vega') had run longest" in done.stderr
    assert "in never_converges" in done.stderr
    assert ("1 result had finished" in done.stderr) == (method == "map")


def test_imap_is_lazy_ends_with_its_loop_and_shares_the_cache_of_map(back_end, tmp_path):
    def draw(number):
        time.sleep(600 * (number > 5))
        return parallelz.rng().random(), os.getpid()

    options = {"seed": 1, "cache": tmp_path / "cache", **QUIET}
    numbers, rows = itertools.count(), []
    for row in parallelz.imap(draw, numbers, **options):
        rows.append(row)
        if len(rows) == 6:
            break
    assert next(numbers) < 20
    assert not psutil.pid_exists(rows[0][1])
    assert parallelz.map(draw, range(6), **options) == rows


@pytest.mark.parametrize("chunksize", [None, 4])
def test_imap_yields_all_results_and_output_before_an_error(
    back_end, chunksize, capsys, monkeypatch
):
    monkeypatch.setattr(display, "LIVE_AFTER_S", 600)

    def fit(number):
        print(number, 1 // (number != 6))
        return number

    with parallelz.imap(fit, range(7), chunksize=chunksize, **QUIET) as results:
        assert [*itertools.islice(results, 6)] == [*range(6)]
        with pytest.raises(ZeroDivisionError, match="item 6"):
            next(results)
        assert list(results) == []
    assert capsys.readouterr().out.splitlines() == [f"{number} 1" for number in range(6)]


def test_imap_refuses_bad_input_at_the_call(monkeypatch):
    monkeypatch.setattr(cluster_choice, "OwnCluster", None)
    assert list(parallelz.imap(abs, [])) == []
    with pytest.raises(TypeError, match=r"imap\(\).*Did you mean label"):
        parallelz.imap(abs, [1], desc="fits")


def test_map_says_how_to_keep_results_without_save_as():
    with pytest.raises(TypeError, match=r"'save_as'.*pass cache=True"):
        parallelz.map(abs, [1], save_as="night")


@pytest.mark.usefixtures("back_end")
def test_habits_of_other_libraries(capsys):
    pandas = pytest.importorskip("pandas")
    with pytest.warns(parallelz.UsageWarning, match="itertuples"):
        parallelz.map(sum, pandas.DataFrame())
    with pytest.warns(parallelz.UsageWarning, match="pass label"):
        parallelz.map(sum, [], progress="fits")
    assert parallelz.map(abs, [-1], n=-2, label="warming up") == [1]
    assert "warming up: 100%" in capsys.readouterr().err


NESTED = """
import parallelz

def total(count):
    return sum(parallelz.map(abs, range(count), n=1, progress=False))

print(parallelz.map(total, [4], n=1, progress=False))
"""


@pytest.mark.linux(reason="the worker is a fork")
@pytest.mark.usefixtures("back_end")
def test_a_fork_does_not_take_an_import_of_the_program_for_its_own(tmp_path):
    (tmp_path / "analysis.py").write_text(NESTED)
    command = [sys.executable, "-c", "import analysis"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout == "[6]\n", done.stderr
