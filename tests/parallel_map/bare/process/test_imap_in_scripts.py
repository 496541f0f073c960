"""What a script's input or loop may do while the bare forks of its `imap` run."""

import subprocess
import sys

import pytest
from helpers_variants import NEEDS_FORKS

pytestmark = [pytest.mark.process, *NEEDS_FORKS]

START = """
import functools, itertools, os, time, warnings, parallelz
imap = functools.partial(parallelz.imap, n=1, progress=False)
warnings.simplefilter("error", parallelz.ParallelzWarning)

def check(found, expected):
    assert (found := [*found]) == [*expected], found

def wait_for(name):
    while not os.path.exists(name):
        time.sleep(0.005)
"""

SCRIPTS = {
    "methods of items see the globals that the input sets": """
class Body:
    def __init__(self, mass):
        self.mass = mass
    def weight(self):
        return self.mass * gravity
def bodies(*gravities):
    global gravity
    for mass, gravity in enumerate(gravities, 1):
        yield Body(mass)
def weigh(body):
    return body.weight()
gravity = 1
warnings.filterwarnings("ignore", "gravity has changed")
for cache in (None, "cache"):
    check(imap(weigh, bodies(1, 5, 1, 7), cache=cache), [1, 10, 3, 28])
    check(imap(weigh, bodies(1, 1, 2, 1), cache=cache), [1, 2, 6, 4])
""",
    "data that the loop edits gives other keys": """
PLAN = {"unit": 1, "runs": [[k] for k in range(9)]}
def scale(run):
    return run[0] * PLAN["unit"], os.getpid()
def sweep(unit):
    PLAN["unit"] = 1
    for result in imap(scale, (run for run in PLAN["runs"]), cache="cache"):
        PLAN["unit"] = unit
        yield result
edited = [*sweep(10)]
assert edited[-1][0] == 80
check(sweep(10), edited)  # with the pids of the first workers
check((value for value, _ in sweep(1)), range(9))
""",
    "a break is no reason to warn of the cache": """
def train(k):
    try:
        if k:
            os.mkdir("training")
            time.sleep(100)
    except KeyboardInterrupt:
        pass
with imap(train, range(2), cache="cache") as results:
    next(results)
    wait_for("training")
""",
    "an input that changes the directory is warned of": """
def names():
    os.chdir(os.mkdir("data") or "data")
    yield "table"
with warnings.catch_warnings(record=True, action="always") as caught:
    [*imap(os.path.exists, names())]
assert "changed its working directory" in str(caught[0].message)
""",
    "a task runs at the exit": """
def work(k):
    os.mkdir("working")
    time.sleep(100)
results = imap(work, [0])
wait_for("working")
""",
    "a daemon thread reads at the exit": """
import atexit, threading
def work(k):
    time.sleep(0.01)
    os.makedirs(str(k))
reader = threading.Thread(target=lambda: [*imap(work, itertools.count())], daemon=True)
atexit.register(reader.join, 0.2)  # so that it has the time to fail
reader.start()
wait_for("9")
""",
}


@pytest.mark.parametrize("name", SCRIPTS)
def test_the_script_is_right_and_quiet(name, tmp_path):
    (tmp_path / "script.py").write_text(START + SCRIPTS[name])
    command = [sys.executable, "script.py"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert all(line.startswith("Found") for line in done.stderr.splitlines()), done.stderr
