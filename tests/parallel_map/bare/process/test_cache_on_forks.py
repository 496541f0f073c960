"""A cached map on bare forks stores each whole result soon, and no stale or half one."""

import os
import signal
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

import psutil
import pytest
from helpers_variants import NEEDS_FORKS
from helpers_web_service import defined

import parallelz
from parallelz import Cache
from parallelz.seeds.streams import Streams

pytestmark = [pytest.mark.process, *NEEDS_FORKS, pytest.mark.usefixtures("no_cluster")]

TIMEOUT_S = 120
COMMAND = [sys.executable, "script.py"]
OPTIONS = {"n": 1, "cache": "cache", "progress": False}
cached_map = partial(parallelz.map, **OPTIONS)


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(params=[parallelz.map, parallelz.imap])
def either_map(request):
    return lambda *args, **options: [*request.param(*args, **OPTIONS | options)]


def stored_count():
    return sum(each.result_count for each in Cache("cache").list())


def run_script(**variables):
    env = os.environ | variables
    done = subprocess.run(
        COMMAND, env=env, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert done.returncode == 0, done.stderr
    return done


@pytest.mark.parametrize("value", [7, 0.5, True, None, "text", b"x" * 200_000], ids=type)
def test_each_kind_of_result_is_stored(either_map, value, capsys):
    for _ in range(2):
        assert either_map(lambda each: each, [value] * 3) == [value] * 3
    assert "Found 3 of 3" in capsys.readouterr().err


@pytest.mark.filterwarnings("ignore:tasks of scale change the global variable")
def test_a_script_that_exec_runs_passes_the_file_of_a_global_on(either_map):
    source = """
known = {}
def scale(x):
    if not known:
        with open("factor" + str(1)) as file:
            known["factor"] = int(file.read())
    return known["factor"] * x
"""
    scale = defined(source)["scale"]
    for factor in (2, 30):
        Path("factor1").write_text(str(factor))
        assert either_map(scale, range(9)) == [factor * x for x in range(9)]


@pytest.mark.parametrize("first_reader", ["a/b", "bad", "3"])
def test_a_memo_counts_after_quiet_tasks_even_if_its_first_reader_fails(
    either_map, first_reader
):
    source = """
import functools, pathlib
@functools.cache
def offset():
    return int(pathlib.Path("offset" + str(1)).read_text())
def shift(text):
    return 0 if text == "0" else offset() + int(text)
"""
    shift = defined(source)["shift"]
    for offset in (1, 50):
        Path("offset1").write_text(str(offset))
        found = either_map(shift, [*"000", first_reader, *"12"], return_exceptions=True)
        assert found[4:] == [offset + 1, offset + 2]
    assert stored_count() >= 5


def test_tasks_import_the_source_that_the_key_has():
    Path("law.py").write_text("POWER = 2\n")
    Path("script.py").write_text("""
import parallelz, pathlib
def apply(x):
    import law
    return x**law.POWER
results = parallelz.imap(apply, iter(todo := [2]), n=1, cache="cache", progress=False)
print(next(results), end=" ")
results.close()
pathlib.Path("law.py").write_text("POWER = 100\\n")
found = parallelz.map(apply, [3], cache="cache", progress=False)
pathlib.Path("law.py").write_text("POWER = 2\\n")
""")
    run_script()
    Path("script.py").write_text(
        Path("script.py").read_text().partition("results =")[0]
        + "print(parallelz.map(apply, [2, 3], cache='cache', progress=False))"
    )
    assert run_script().stdout == "[4, 9]\n"


def test_an_edit_during_the_map_does_not_reach_its_tasks():
    Path("law.py").write_text("POWER = 2\n")
    Path("script.py").write_text("""
import parallelz, pathlib
def apply(x):
    import law
    return x**law.POWER
def items():
    pathlib.Path("law.py").write_text("POWER = 100\\n")
    yield 3
print(*parallelz.imap(apply, items(), n=1, cache="cache", progress=False))
""")
    assert run_script().stdout == "9\n"


# Tasks read their gates from copies of the environment, which the cache does not see.
TRAINING = """
import os, signal, time
import parallelz

def train(seconds):
    stops = []
    if seconds and "quick".upper() not in os.environ.copy():
        signal.signal(signal.SIGINT, lambda *_: stops.append(True))
        os.write(2, b"started\\n")
        while not stops:
            time.sleep(0.01)
    return "half" if stops else "whole"

signal.signal(signal.SIGINT, signal.default_int_handler)
print(set(parallelz.map(train, [0] * 20 + [1], n=1, cache="cache", progress=False)))
"""


@pytest.fixture
def training():
    """A script that is in its last item, which is long; the others were quick."""
    Path("script.py").write_text(TRAINING)
    with psutil.Popen(COMMAND, stderr=subprocess.PIPE, text=True) as script:
        try:
            assert "started" in script.stderr.readline()
            yield script
        finally:
            if script.poll() is None:
                script.kill()


def test_sigint_to_all_processes_stores_no_half_result(training):
    for process in [training, *training.children()]:
        os.kill(process.pid, signal.SIGINT)
    training.communicate(timeout=TIMEOUT_S)
    again = run_script(QUICK="1")
    assert (again.stdout, again.stderr[:14]) == ("{'whole'}\n", "Found 20 of 21")


def test_quick_results_are_stored_while_a_long_task_follows(training):
    give_up_s = time.monotonic() + TIMEOUT_S
    while stored_count() < 20:
        assert time.monotonic() < give_up_s
        time.sleep(0.05)
    training.kill()
    assert "Found 20 of 21" in run_script(QUICK="1").stderr


CUT_SHORT = """
import os, subprocess, time
def work(kind):
    if kind in ("fail", "quick"):
        os.read(reader, 1)
        return 1 / (kind == "quick")
    try:
        if kind == "python":
            os.write(writer, b"!")
            time.sleep(100)
        else:
            subprocess.run(["sh", "-c", "printf !; sleep 100"], stdout=writer, cwd="work")
    except KeyboardInterrupt:
        pass
    return "half"
"""


@pytest.mark.filterwarnings("ignore:.*returned after it was told to stop")
@pytest.mark.usefixtures("no_time_to_finish")
@pytest.mark.parametrize("kind", ["python", "subprocess"])
def test_an_error_or_a_break_stores_no_half_result(kind):
    os.mkdir("work")
    reader, writer = os.pipe()
    work = defined(CUT_SHORT, reader=reader, writer=writer)["work"]
    try:
        with pytest.raises(ZeroDivisionError):
            cached_map(work, ["fail", kind], n=2)
        assert stored_count() == 0
        with parallelz.imap(work, ["quick", kind], **OPTIONS | {"n": 2}) as results:
            assert next(results) == 1
        assert stored_count() == 1
    finally:
        os.close(reader)
        os.close(writer)


def test_results_are_stored_while_the_loop_is_busy():
    with parallelz.imap(abs, range(4), **OPTIONS) as results:
        next(results)
        give_up_s = time.monotonic() + TIMEOUT_S
        while stored_count() < 4:
            assert time.monotonic() < give_up_s
            time.sleep(0.02)


@pytest.mark.parametrize("options", [{"cache": None}, {"cache": None, "chunksize": 2}, {}])
def test_items_get_the_random_streams_of_their_indices(either_map, options):
    draw = defined("import parallelz\ndef draw(_): return parallelz.rng().random()")["draw"]
    whole = cached_map(draw, "-" * 9, seed=4, cache=None)
    for indices in ([7, 2, 5], [5, 0, 7]):
        found = either_map(draw, "---", seed=Streams(4, indices), **options)
        assert found == [whole[k] for k in indices]


def test_only_missing_items_run_and_keep_their_random_numbers(either_map, capsys):
    draw = defined("import parallelz\ndef draw(_): return parallelz.rng().random()")["draw"]
    either_map(draw, "a-c-", seed=1)
    assert either_map(draw, "abcde", seed=1) == cached_map(draw, "abcde", seed=1, cache=None)
    assert "Found 2 of 5" in capsys.readouterr().err


def test_a_later_run_finds_results_with_the_classes_of_a_function(back_end):
    Path("script.py").write_text("""
import dataclasses, numpy, parallelz

def main():
    @dataclasses.dataclass
    class Fit:
        slope: int

    def alone(x):
        return Fit(x)

    def with_lambda(x):
        return Fit(x), lambda y: x * y

    def large(x):
        return Fit(x), numpy.zeros(200_000)

    options = {"n": 1, "cache": "cache", "progress": False}
    assert parallelz.map(alone, [2, 3], **options) == [Fit(2), Fit(3)]
    for fit, line in parallelz.map(with_lambda, [2, 3], **options):
        assert isinstance(fit, Fit) and line(5) == 5 * fit.slope
    assert [fit for fit, _ in parallelz.imap(large, [2, 3], **options)] == [Fit(2), Fit(3)]

main()
""")
    assert run_script().stderr == ""
    assert run_script().stderr.count("Found 2 of 2") == 3


def test_no_part_of_a_cluster_is_imported():
    Path("script.py").write_text("""
import sys, parallelz
parallelz.map(abs, [1, 2], progress=False)
parallelz.map(abs, [1, 2], cache="cache", progress=False)
list(parallelz.imap(abs, (k for k in range(4)), cache="cache", progress=False))
print({"zmq", "parallelz.client.wire.connection", "parallelz.controller"} & {*sys.modules})
""")
    assert run_script().stdout == "set()\n"
