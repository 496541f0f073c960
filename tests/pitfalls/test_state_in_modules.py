"""Whether a map is refused for a generator or a list in one of the user's modules."""

import pytest
from helpers_projects import needs_3_15, output_of, run_project

from parallelz.system.processes.forks import FORKS_SAFELY

pytestmark = [pytest.mark.process, pytest.mark.slow]

MEETING = """
import os, time, parallelz
def meet(k):  # so that both workers get an item
    open(f"{k}.began", "w").close()
    while not (os.path.exists("0.began") and os.path.exists("1.began")):
        time.sleep(0.01)
"""
CORE = "import random\nrng = random.Random({})\ndef draw(): return rng.random()"
ONCE = """
import functools, random
class Model:
    def __init__(self): self.rng, self.w = random.Random(0), None
    {}
    def weight(self): {}
rng = model = Model()
def draw(): return model.weight
"""
LATE = "def f(k):\n    meet(k)\n    from lab.core import draw, rng\n    {}\n"
MAP = "print(len(set(parallelz.map(f, range(2), n=2, context={!r}))))"


@pytest.mark.parametrize("context", [None, "spawn"])
def test_a_generator_is_refused_if_only_tasks_import_its_module(tmp_path, context):
    script = MEETING + LATE.format("return draw()") + MAP.format(context)
    done = run_project(tmp_path, script, lab__init="", lab__core=CORE.format(0))
    assert "UnsafeMap: f uses the random generator" in done.stderr


@pytest.mark.parametrize(
    ("core", "body"),
    [
        (CORE.format(""), "return draw()"),
        (CORE.format("__import__('os').getpid()"), "return draw()"),
        (CORE.format(0), "rng.seed(k); return draw()"),
        (CORE.format(0) + "\nWEIGHT = draw()", "return k"),
        (
            CORE.format(0).replace("def", "import functools\n@functools.cache\ndef"),
            "return k + draw()",
        ),
        (
            ONCE.format("@functools.cached_property", "return self.rng.random()"),
            "return k + draw()",
        ),
        (
            ONCE.format("@property", "self.w = self.w or self.rng.random(); return self.w"),
            "return k + draw()",
        ),
    ],
    ids=[
        "no seed",
        "own seed",
        "seeded by tasks",
        "at the import",
        "memo",
        "property",
        "attribute",
    ],
)
def test_such_a_generator_is_no_obstacle_if_numbers_do_not_repeat(tmp_path, core, body):
    script = MEETING + LATE.format(body) + MAP.format(None)
    assert output_of(tmp_path, script, lab__init="", lab__core=core) == "2"


@needs_3_15
def test_a_generator_behind_a_lazy_package_is_refused(tmp_path):
    script = "import parallelz, lab\nparallelz.map(lambda _: lab.draw(), range(4), n=2)"
    modules = {"lab__init": "lazy from .core import draw", "lab__core": CORE.format(0)}
    done = run_project(tmp_path, script, **modules)
    assert "UnsafeMap: <lambda> uses the random generator 'lab.core.rng'" in done.stderr


def test_a_draw_in_a_memoized_function_gets_advice_that_keeps_it_shared(tmp_path):
    script = (
        "import functools, random\nrng = random.Random(0)\n@functools.cache\n"
        "def weight(): return rng.random()\ndef f(k): meet(k); return weight()\n"
    )
    error = run_project(tmp_path, MEETING + script + MAP.format(None)).stderr
    assert "call that before the map" in error.partition("UnsafeMap")[2]


SAVE = "import atexit\nrows = []\ndef save(k): rows.append(k)\n"
REPORT = "def report(): print(rows)\n"
EACH = "def write():\n    for k in rows: open(f'{k}.out', 'w').close()\natexit.register(write)"
WHOLE = (
    "@atexit.register\ndef write():\n    with open('all', 'w') as file: print(rows, file=file)"
)


@pytest.mark.parametrize(
    ("reader", "rest", "context", "is_refused"),
    [
        ("if __name__ == '__main__': print(rows)", "", None, False),
        (REPORT, "", None, False),
        (
            "def main(a, b):\n    def show(): print(rows)\n    return map(show, a, b)",
            "",
            None,
            True,
        ),
        (REPORT, "lab.report()", None, True),
        (REPORT, "getattr(lab, 'rep' + 'ort')()", None, True),
        ("import functools\n@functools.cache\n" + REPORT, "", None, True),
        ("class Log:\n    def missing(self): print(rows)", "", None, True),
        (EACH, "assert os.path.exists('1.out')", "spawn", FORKS_SAFELY),  # forks skip it
        (WHOLE, "", "spawn", True),
    ],
)
def test_a_filled_list_needs_a_reader_that_can_run(tmp_path, reader, rest, context, is_refused):
    script = f"import os, parallelz, lab\nparallelz.map(lab.save, [1], context={context!r})\n"
    done = run_project(tmp_path, script + rest, lab=SAVE + reader)
    assert ("UnsafeMap" in done.stderr, bool(done.returncode)) == (is_refused, is_refused)
