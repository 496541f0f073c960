"""`parallelz.map`: a function and a list, and nothing else."""

import multiprocessing
import os
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from helpers_terminal import Terminal

import parallelz
from parallelz.parallel_map.cluster import choice as cluster_choice

pytestmark = pytest.mark.process

SPAWN = multiprocessing.get_context("spawn")


@pytest.mark.parametrize("options", [{}, {"chunksize": 4}, {"context": SPAWN}])
@pytest.mark.usefixtures("back_end")
def test_it_gives_what_a_loop_gives_with_writable_arrays(options):
    def centre(frame, offset):
        frame -= offset
        return frame

    frames = [np.full(300_000 if k < 2 else 4, float(k)) for k in range(30)]
    centred = parallelz.map(centre, iter(frames), range(30), n=2, progress=False, **options)
    assert [each.shape for each in centred] == [each.shape for each in frames]
    assert all(each.flags.writeable and not each.any() for each in centred)
    assert frames[5][0] == 5


@pytest.mark.usefixtures("back_end", "no_time_to_finish")
def test_an_error_ends_it_although_other_items_hang():
    def fit(name):
        time.sleep(600) if name == "slow" else int(name)

    with pytest.raises(ValueError, match="bad") as raised:
        parallelz.map(fit, ["slow", "bad", "slow"], n=2, progress=False)
    assert "Arguments of item 1: 'bad'" in raised.value.__notes__


@pytest.mark.usefixtures("back_end")
def test_a_crash_names_its_item_or_costs_only_that():
    def crash(name):
        return os._exit(3) if name == "b" else name

    with pytest.raises(parallelz.EngineError) as raised:
        parallelz.map(crash, "abc", n=1, progress=False)
    assert "Arguments of item 1: 'b'" in raised.value.__notes__
    first, lost, last = parallelz.map(crash, "abc", n=1, progress=False, return_exceptions=True)
    assert (first, type(lost), last) == ("a", parallelz.EngineError, "c")


@pytest.mark.usefixtures("back_end")
def test_a_seed_and_a_cache_give_the_same_numbers_on_any_workers(tmp_path, capsys):
    def draw(_):
        return parallelz.rng().random()

    options = {"seed": 7, "cache": tmp_path / "cache", "progress": False}
    expected = [np.random.default_rng(k).random() for k in np.random.SeedSequence(7).spawn(6)]
    assert parallelz.map(draw, range(4), n=1, **options) == expected[:4]
    assert parallelz.map(draw, range(6), n=2, **options) == expected
    assert "Found 4 of 6" in capsys.readouterr().err


@pytest.mark.usefixtures("back_end")
def test_threads_and_nested_maps_share_nothing():
    def inner(count):
        return sum(parallelz.map(abs, range(count), n=1, progress=False))

    def outer(count):
        return parallelz.map(inner, [count], progress=False)

    with ThreadPoolExecutor(2) as threads:
        assert list(threads.map(outer, [3, 4])) == [[3], [6]]


@pytest.mark.parametrize(
    ("args", "keywords", "text"),
    [
        (([1], abs), {}, "must be a function"),
        ((abs,), {}, "at least one sequence"),
        ((abs, 3), {}, "must be iterable"),
        ((abs, [1]), {"n": 0}, "1 or more"),
        ((abs, [1]), {"n_jobs": 2}, "Did you mean n?"),
        ((abs, [1]), {"retrys": 2}, "Did you mean retries?"),
        ((abs, [1]), {"memory_limit": "1G"}, 'cluster_options={"memory_limit"'),
        ((abs, [1]), {"timeout": 2}, "max_runtime"),
        ((abs, [1]), {"seed": "one"}, "seed must be"),
        ((abs, [1]), {"retries": -1}, "retries must be"),
        ((abs, [1]), {"chunksize": 0}, "chunksize must be"),
        ((max, [1], iter([1, 2])), {"strict": True}, "longer"),
    ],
)
def test_bad_input_starts_no_process(monkeypatch, args, keywords, text):
    monkeypatch.setattr(cluster_choice, "OwnCluster", None)
    assert parallelz.map(abs, iter([])) == []
    with pytest.raises((TypeError, ValueError), match=re.escape(text)):
        parallelz.map(*args, **keywords)


NOISY = """
import logging, os, sys, time, warnings
from parallelz import *
import parallelz

logging.basicConfig(level="INFO", format="%(message)s")

def fit(number):
    time.sleep(0.15)
    print("print", number)
    logging.info("log %d", number)
    os.system(f"echo program {number}")
    while number == 3 and not os.path.exists(sys.argv[1]):
        time.sleep(0.01)

assert list(map(abs, [-1])) == [1]
parallelz.map(fit, range(4), n=2)
"""


@pytest.mark.posix(reason="it uses a pseudo-terminal")
@pytest.mark.usefixtures("back_end")
def test_output_appears_above_an_untorn_bar(tmp_path):
    (script := tmp_path / "script.py").write_text(NOISY)
    with Terminal([sys.executable, str(script), str(tmp_path / "go")]) as shown:
        shown.wait_until(lambda text: "print 3" in text and "3/4" in text)
        (tmp_path / "go").touch()
        assert shown.wait_end() == 0
        *lines, bar = shown.text.strip().split("\n")
    kinds = ("log", "print", "program")
    assert sorted(lines) == [f"{kind} {number}" for kind in kinds for number in range(4)]
    assert re.fullmatch(r"fit: 100%\|.*\| 4/4 \[.*\]", bar)


@pytest.mark.usefixtures("back_end")
def test_a_script_shows_one_typo_once(tmp_path):
    script = "import parallelz\nparallelz.map(lambda x: reslt, range(100), n=2)\n"
    (tmp_path / "script.py").write_text(script)
    done = subprocess.run(
        [sys.executable, "script.py"], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert done.returncode == 1
    assert done.stderr.count("'reslt' is not defined") == 1
    assert len(done.stderr.splitlines()) < 18, done.stderr


CONTEXTS = """
import math, parallelz
math.mark = True
for context in (None, "spawn", "forkserver", "loky"):
    print(*parallelz.map(lambda _: hasattr(math, "mark"), [0], context=context, progress=False))
"""


@pytest.mark.linux(reason="only Linux forks")
def test_a_context_may_be_a_string_and_an_unknown_one_gets_a_warning():
    command = [sys.executable, "-c", CONTEXTS]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["True", "False", "False", "True"]
    assert re.findall(r"UsageWarning: the context '(\w+)'", done.stderr) == ["loky"]


def test_it_warns_if_the_function_has_a_parameter_n():
    with pytest.warns(parallelz.UsageWarning, match=r"partial\(f, n="):
        parallelz.map(lambda seed, n=100: n, [], n=1000)
