"""A map asks the cache before it starts workers, and does no work twice after a miss."""

import subprocess
import sys

import pytest

import parallelz

pytestmark = [pytest.mark.process, pytest.mark.slow]

HEAD = """
import sys, pathlib, parallelz
def cached(*args, **options):
    return parallelz.map(*args, n=1, cache="cache", **options)
"""
HAS_CLUSTER = "\nprint('parallelz.cluster' in sys.modules)"


@pytest.fixture
def run(tmp_path):
    """Return a function that runs a script; it gives the lines of stdout, and all of stderr."""

    def run(source, *arguments):
        (tmp_path / "sweep.py").write_text(HEAD + source)
        command = [sys.executable, "sweep.py", *map(str, arguments)]
        done = subprocess.run(
            command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.splitlines(), done.stderr

    return run


@pytest.mark.parametrize("options", ["", "copy=False, context='spawn'"])
def test_a_whole_hit_gives_the_same_values_without_a_cluster(run, tmp_path, options):
    pytest.importorskip("numpy")
    (tmp_path / "lab.py").write_text("scale = 1")
    script = f"""
import dataclasses, numpy as np, lab
@dataclasses.dataclass
class Fit:
    noise: float
def fit(k):
    return Fit(parallelz.rng().random()), np.full(20_000, k * lab.scale)
lab.scale = int(sys.argv[1])
fits = cached(fit, [1, 2], seed=1, check=1, label="fits", {options})
print([(each, type(each) is Fit, int(a[0]), a.flags.writeable) for each, a in fits])
{HAS_CLUSTER}"""
    (values, _), _ = run(script, 3)
    assert values.endswith("True, 6, True)]")
    lines, said = run(script, 3)
    assert lines == [values, "False"]
    for text in ("Found 2 of 2 results of fit", "fits: 100%", "the map agrees"):
        assert text in said
    (values, _), said = run(script, 4)
    assert values.endswith("True, 8, True)]")
    assert "Found 0 of 2" in said


@pytest.mark.linux(reason="only Linux forks")
def test_a_whole_hit_repeats_the_doubts_about_its_results(run, monkeypatch):
    monkeypatch.setenv("PYTHONHASHSEED", "random")
    script = f"""
import subprocess
def trial(towns):
    return subprocess.call([sys.executable, "-c", ""], cwd="case"), [*towns]
pathlib.Path("case").mkdir(exist_ok=True)
cached(trial, [set("ab")], seed=1)
{HAS_CLUSTER}"""
    run(script)
    lines, said = run(script)
    assert lines == ["False"]
    assert said.count("comes from an external program") == said.count("uses a set") == 1


def test_a_whole_hit_submits_no_job(run, tmp_path, monkeypatch):
    for name in ("HOME", "PATH"):  # so no `sbatch` is found
        monkeypatch.setenv(name, str(tmp_path))
    script = 'cached(abs, [-1])\nprint(cached(abs, [-1], cluster_options={"engines": "slurm"}))'
    assert run(script)[0] == ["[1]"]


def test_a_whole_hit_refuses_bad_options(run):
    script = """
cached(abs, [1])
try:
    cached(abs, [1], cluster_options={"thraeds": 1})
except Exception as error:
    print(error)
"""
    assert "thraeds" in run(script)[0][0]


def test_a_partial_hit_hashes_the_function_and_each_item_once(run):
    script = """
from parallelz.serialize.fingerprints.calls import CallKeys
calls, watched = [], (CallKeys.__init__.__code__, CallKeys.key_of.__code__)
def count(frame, event, _):
    if event == "call" and frame.f_code in watched:
        calls.append(frame.f_code.co_name)
def double(k):
    return [2 * k] * 200
items = [0] * 1100
cached(double, items)
items += [1, 0]
sys.setprofile(count)
is_right = cached(double, items) == [*map(double, items)]
print(is_right, calls.count("__init__"), calls.count("key_of"))
"""
    lines, said = run(script)
    assert lines == ["True 1 1102"]
    assert "Found 1,100 of 1,102" in said


def test_a_global_that_a_thread_sets_while_workers_start_spoils_no_result(run):
    script = """
import threading
offset, asked, answered = 0, threading.Event(), threading.Event()
def shift(k):
    return k + offset
def edit():
    global offset
    asked.wait()
    offset = 10
    answered.set()
def at_start(frame, event, _):
    if event == "call" and frame.f_code.co_name == "start_cluster_sync":
        asked.set()
        answered.wait()
cached(shift, [0])
threading.Thread(target=edit, daemon=True).start()
sys.setprofile(at_start)
print(cached(shift, [0, 1], context="spawn"))
sys.setprofile(None)
offset = 0
print(cached(shift, [0, 1]))
"""
    assert run(script)[0] == ["[10, 11]", "[0, 1]"]


@pytest.mark.linux(reason="only Linux forks")
def test_a_file_that_the_fork_flushes_counts_as_flushed(run):
    script = """
DATA = pathlib.Path("data")
DATA.mkdir(exist_ok=True)
log = open(DATA / "log.txt", "w")
log.write("started")
cached(lambda k: DATA.name * k, range(int(sys.argv[1])))
"""
    run(script, 1)
    assert "Found 1 of 2" in run(script, 2)[1]
    assert "Found 2 of 2" in run(script, 2)[1]


def test_a_result_that_cannot_be_loaded_raises_its_error(run):
    script = """
class Remote:
    def __reduce__(self):
        return open, ("gone.txt",)
def make(k):
    return Remote()
print(type(*cached(make, [0], return_exceptions=True)).__name__)
"""
    run(script)
    lines, said = run(script)
    assert lines == ["SerializationError"]
    assert said.count("Found 1 of 1") == 1


@pytest.mark.forks
@pytest.mark.linux(reason="only a fork flushes the program's files")
def test_what_the_program_has_not_yet_flushed_counts(tmp_path):
    path = tmp_path / "words.txt"
    with path.open("w") as file:
        for count in 1, 2:
            file.write("a")
            texts = parallelz.map(lambda k: k.read_text(), [path], cache=tmp_path / "cache")
            assert texts == ["a" * count]
