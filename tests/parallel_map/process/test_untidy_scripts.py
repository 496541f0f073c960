"""Ordinary programs give what their plain loops give, behind the preamble of a real script.

One part of the preamble could change the back end, and so hide what the others do to it. So
seeded subsets of the parts run, too, and each run checks which back end it has got.
"""

import json
import os
import random
import re
import signal
import subprocess
import sys
import textwrap
import time
from collections import Counter

import pytest
from helpers_skips import needs

from parallelz.parallel_map.bare.choice import SWITCH_VARIABLE

pytestmark = [
    pytest.mark.process,
    pytest.mark.extended,
    pytest.mark.linux(reason="only Linux has all back ends"),
]

# What the script does first, and an expression with which a task then uses that.
PARTS = {
    "tee": (
        """
        class Tee:
            def __init__(self):
                self.terminal, self.copy = sys.stdout, open("copy.txt", "w")
            def write(self, text):
                self.terminal.write(text)
                self.copy.write(text)
            def flush(self):
                pass
        sys.stdout = Tee()
        """,
        "0",
    ),
    "codec": (
        """
        import codecs, logging
        sys.stderr = codecs.getwriter("utf-8")(sys.stderr.detach())
        console = logging.Logger("console")
        console.addHandler(logging.StreamHandler())
        def report(k):
            console.error("console note %d", k)
        if KIND == "new":  # a logger is sent as its name, without its handlers
            def report(k):
                print(f"console note {k}", file=sys.stderr)
        """,
        "report(k)",
    ),
    "lock": (
        """
        print_lock = threading.Lock()
        def say(k):
            print(f"saying {k}")
        def say_alone(k):
            with print_lock:
                say(k)
        if KIND == "new":  # a lock cannot be sent
            say_alone = say
        """,
        "say_alone(k)",
    ),
    "name of a stream": (
        "out = None if KIND == 'new' else sys.__stdout__  # a stream cannot be sent",
        "KIND == 'new' or out.name == '<stdout>'",
    ),
    "rotating log": (
        """
        import logging.handlers
        handler = logging.handlers.RotatingFileHandler("run.log", maxBytes=60, backupCount=99)
        logging.basicConfig(handlers=[handler], level="INFO", format="%(message)s")
        for step in range(9):
            logging.getLogger("lab").info("preparing step %d", step)
        """,
        "logging.getLogger('lab').info('item %d', k)",
    ),
    "bar": (
        """
        import tqdm
        bar = tqdm.tqdm(total=100, desc="outer")
        bar.update()
        """,
        "sum(tqdm.trange(k, desc='inner'))",
    ),
    "thread": (
        """
        def acquire():
            while True:
                tuple(time.sleep(0.002) for _ in range(3))
        threading.Thread(target=acquire, daemon=True).start()
        """,
        "0",
    ),
    "ignored signal": ("signal.signal(signal.SIGCHLD, signal.SIG_IGN)", "0"),
    "hdf5": (
        """
        import h5py
        with h5py.File("data.h5", "w") as file:
            file["rain"] = np.arange(1000)
        weather = h5py.File("data.h5")
        def rain(k):
            return weather["rain"][100 * k]
        if KIND == "new":  # an open file cannot be sent
            def rain(k):
                with h5py.File("data.h5") as own:
                    return own["rain"][100 * k]
        """,
        "int(rain(k))",
    ),
    "numba": (
        """
        import numba
        @numba.njit(parallel=True)
        def total(count):
            found = 0
            for number in numba.prange(count):
                found += number
            return found
        total(4)
        """,
        "total(100 * k)",
    ),
    "blas": (
        "np.ones((400, 400)) @ np.ones((400, 400))",
        "(np.full((300, 300), float(k)) @ np.ones((300, 300))).sum()",
    ),
    "scikit-learn": (
        """
        from sklearn.cluster import KMeans
        def spread(k):
            points = np.repeat([[0.0], [1.0], [9.0 + k], [10.0 + k]], 300, axis=0)
            return round(KMeans(2, n_init=1, random_state=0).fit(points).inertia_)
        spread(0)
        """,
        "spread(k)",
    ),
    "lazy scipy": ("import scipy", "scipy.signal.medfilt([1.0, k, 3.0])[1]"),
}

HEAD = """
import json, os, signal, sys, threading, time, warnings
import numpy as np
import parallelz

KIND, PID = sys.argv[1], os.getpid()
sys.is_the_program = True
print("start")
"""

PROGRAMS = """
def each(f, items, **options):
    if KIND != "loop":
        context = "spawn" if KIND == "new" else None
        return parallelz.map(f, items, **{"n": 2, "context": context} | options)
    results = []
    try:
        for item in items:
            results.append(f(item))
    except BaseException as error:
        error.results = dict(enumerate(results))
        raise
    return results

def kind_of_worker():
    if os.getpid() == PID:
        return "loop"
    if not hasattr(sys, "is_the_program"):
        return "new"
    return "bare" if os.getppid() == PID else "cluster"

def plain():
    kinds, values = zip(*each(lambda k: (kind_of_worker(), use_parts(k)), range(4)))
    assert set(kinds) == {KIND}, kinds
    return values

def printing():
    def talk(k):
        for line in range(2000):
            print(f"row {k} {line}", "x" * 40)
        os.system(f"echo shell note {k} >&2")
        print(f"note {k}", file=sys.stderr)
    return each(talk, range(6))

def warning():
    return each(lambda k: warnings.warn(f"item {k} is odd", RuntimeWarning), range(2))

def failing():
    try:
        each(lambda k: print("dividing", k) or 1 / (2 - k), range(3), n=1)
    except ZeroDivisionError as error:
        return error.results

def crashing():
    if KIND == "loop":  # the manual says that only the running item fails
        return [0, "EngineError", 2, 3]
    results = each(lambda k: os._exit(3) if k == 1 else k, range(4), return_exceptions=True)
    return [each if type(each) is int else type(each).__name__ for each in results]

def interrupted():
    def work(k):
        if k == 2:
            time.sleep(1)  # for the earlier results to arrive
            os.kill(PID, signal.SIGINT)
            time.sleep(60)
        return k
    try:
        each(work, range(4), n=1)
    except KeyboardInterrupt as error:
        return error.results

def terminated():
    def train(_):
        stops = []
        signal.signal(signal.SIGTERM, lambda *_: stops.append(True))
        os.kill(PID, signal.SIGTERM)
        while not stops:
            time.sleep(0.01)
        time.sleep(0.2)  # for the script to die
        print("saving", "x" * 100_000)
        open("checkpoint", "w").close()
        os._exit(1)
    each(train, [0])

def nested():
    def row(k):
        return each(lambda j: print("cell", k, j) or k * j, range(2), n=1, progress=False)
    return each(row, range(2))

def seeded():
    if KIND == "loop":
        return [np.random.default_rng(k).random() for k in np.random.SeedSequence(7).spawn(3)]
    return each(lambda _: parallelz.rng().random(), range(3), seed=7)

def cached():
    def slow(k):
        return k, time.time()
    first, second = (each(slow, range(3), cache="cache") for _ in range(2))
    return [k for k, _ in first], KIND == "loop" or first == second

def maps_in_a_loop():
    best = 0
    for generation in range(3):
        best = max(each(lambda k: best + k, range(4)))
        print("generation", generation, best)
    return best

results = {}
for program in [plain, printing, warning, failing, crashing, interrupted, nested, seeded,
                cached, maps_in_a_loop]:
    print("running", program.__name__)
    results[program.__name__] = program()
with open("results.json", "w") as file:
    json.dump(results, file)
for stream in (sys.__stdout__, getattr(sys.stdout, "copy", sys.stdout)):
    stream.flush()
if KIND in ("bare", "cluster"):
    terminated()
"""


def runs():
    """Yield ``(parts, kinds of workers)``. Each part runs on each kind that it allows."""
    # HDF5 locks its file, and a program with a locked file takes the cluster.
    unlocked = [name for name in PARTS if name != "hdf5"]
    yield [*PARTS], ["cluster", "new"]
    yield unlocked, ["bare", "new"]
    for seed in range(2):
        chosen = random.Random(seed).sample([*PARTS], len(PARTS) // 2)
        for is_chosen in (True, False):
            parts = [name for name in PARTS if (name in chosen) == is_chosen]
            yield parts, ["cluster", "new"] if "hdf5" in parts else ["bare", "cluster"]


def run(parts, kind, directory, *, has_slow_reader):
    """Run the script, and return all that must be the same as after its loop."""
    preamble = "\n".join(textwrap.dedent(PARTS[name][0]) for name in parts)
    uses = ", ".join(PARTS[name][1] for name in parts)
    directory.mkdir()
    (directory / "script.py").write_text(
        f"{HEAD}{preamble}\ndef use_parts(k):\n    return [{uses}]\n{PROGRAMS}"
    )
    with (
        open(directory / "stdout", "wb") as stdout,
        open(directory / "stderr", "wb") as stderr,
        subprocess.Popen(
            [sys.executable, "script.py", kind],
            cwd=directory,
            env=os.environ | {SWITCH_VARIABLE: "1" * (kind == "cluster")},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE if has_slow_reader else stdout,
            stderr=stderr,
        ) as script,
    ):
        try:
            while has_slow_reader and (data := script.stdout.read1(8192)):
                stdout.write(data)
                time.sleep(0.01)
            script.wait()
        finally:
            script.kill()
    errors = (directory / "stderr").read_text()
    is_terminated = kind in ("bare", "cluster")
    assert script.returncode == -signal.SIGTERM * is_terminated, errors
    give_up_s = time.monotonic() + 30
    while is_terminated and not (directory / "checkpoint").exists():
        assert time.monotonic() < give_up_s, "the task has not saved its checkpoint"
        time.sleep(0.05)
    assert "Traceback" not in errors

    def lines_in(pattern):
        return Counter(
            "".join(map(type(directory).read_text, directory.glob(pattern))).split("\n")
        )

    return {
        "results": json.loads((directory / "results.json").read_text()),
        "stdout": lines_in("stdout"),
        "copy": lines_in("copy.txt"),
        "log": lines_in("run.log*"),
        "notes": sorted(re.findall(r"(?:shell |console )?note \d", errors)),
        # Python reports the locks of tqdm and numba in any script that a signal has killed.
        "warnings": sorted(re.findall(r"\w+Warning: (?!resource_tracker).*", errors)),
    }


RUNS = [*runs()]
IDS = [f"{number}{'-h5py' * ('hdf5' in parts)}" for number, (parts, _) in enumerate(RUNS)]


@pytest.mark.parametrize("number", range(len(RUNS)), ids=IDS)
def test_programs_match_their_loops(number, tmp_path):
    parts, kinds = RUNS[number]
    needs("numba", *["h5py"] * ("hdf5" in parts))
    expected = run(parts, "loop", tmp_path / "loop", has_slow_reader=False)
    assert len(expected["warnings"]) == 2
    for turn, kind in enumerate(kinds):
        found = run(parts, kind, tmp_path / kind, has_slow_reader=bool((number + turn) % 2))
        for name, value in expected.items():
            assert found[name] == value, f"{name} on {kind} workers, behind {parts}"
