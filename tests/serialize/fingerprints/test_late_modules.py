"""Keys cover what a module that only tasks import takes from the program's modules."""

import importlib
import itertools
import sys

import pytest
from helpers_web_service import defined

from parallelz.serialize.fingerprints.calls import CallKeys
from parallelz.serialize.fingerprints.live import LiveObjects

CONFIG = """
import weakref
RATE = 1
UNITS = weakref.WeakValueDictionary()  # as in a registry of pint
LINES = (line for line in "ab")
def rate(): return RATE
def line(): return next(LINES)
"""
TASK = """
def task(x):
    import {0}
    return {0}.solve(x)
"""

model_names = (f"late_model{number}" for number in itertools.count())  # sources are remembered


@pytest.fixture
def follows_rate(tmp_path, monkeypatch):
    """Return a check whether a new ``RATE`` changes the key, given a model's source."""

    def follows(model, **how):
        (tmp_path / "late_config.py").write_text(CONFIG)
        name = next(model_names)
        (tmp_path / f"{name}.py").write_text(model)
        monkeypatch.syspath_prepend(tmp_path)
        config = importlib.import_module("late_config")
        task = defined(TASK.format(name))["task"]
        before = CallKeys(task, lambda _: None, {}, **how).parts
        config.RATE = 2
        after = CallKeys(task, lambda _: None, {}, **how).parts
        assert name not in sys.modules
        changed = [label for label in after if after[label] != before.get(label)]
        assert changed in ([], ["the variable late_config.RATE"])
        return bool(changed)

    yield follows
    sys.modules.pop("late_config", None)


@pytest.mark.parametrize(
    "model",
    [
        "import late_config\ndef solve(x): return late_config.RATE",
        "import late_config as c\ndef solve(x): return c.RATE",
        "import late_config as c\ndef solve(x): return c.rate()",
        "import late_config as c\nasync def solve(x, rate=c.RATE): return rate",
        "from late_config import RATE as R\ndef solve(x): return R",
        "from late_config import *\ndef solve(x): return RATE",
        "def solve(x):\n    from late_config import RATE\n    return RATE",
        "import late_config as c\nTWICE = 2 * c.RATE\ndef solve(x): return TWICE",
        "import late_config as c\nT = {}\nT.update(a=c.RATE)\ndef solve(x): return T",
        "import late_config as c\nT = {}\nfor k in 'ab': T[k] = c.RATE\nsolve = T.get",
        "import late_config as c\nclass M:\n    r = c.RATE\ndef solve(x): return M().r",
        "import late_config as c\ndef solve(x): ...\n@solve.register\ndef _(x): return c.RATE",
        "import late_config as c\nif __name__ != '__main__':\n    def solve(x): return c.RATE",
    ],
)
def test_a_variable_counts_if_the_task_reaches_it(follows_rate, model):
    assert follows_rate(model)


@pytest.mark.parametrize(
    "unused",
    [
        "def report(): return c.RATE",
        "name = str(c.RATE)",
        "name = solve(c.RATE)",
        "if __name__ == '__main__': print(solve(c.RATE))",
        "def solve(error): return error.RATE",
        "def broken(: return c.RATE",
        "log = logging.getLogger()\nlog.addHandler(c.RATE)\ndef solve(x): log.info(x)",
    ],
)
def test_other_variables_do_not_count_because_they_may_be_time_stamps(follows_rate, unused):
    assert not follows_rate(f"import late_config as c\ndef solve(x): return x\n{unused}")


@pytest.mark.parametrize("refused", ["c.LINES", "c.line()"])
def test_threads_leave_out_only_a_variable_that_they_would_refuse(follows_rate, refused):
    model = f"import late_config as c\ndef solve(x): return c.RATE, {refused}"
    assert follows_rate(model, live=LiveObjects())


def test_processes_leave_out_only_a_variable_that_they_would_refuse(follows_rate):
    assert follows_rate("import late_config as c\ndef solve(x): return c.RATE, c.UNITS")
