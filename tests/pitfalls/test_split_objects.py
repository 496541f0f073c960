"""A map warns if tasks change an object that the script has imported from its own module."""

import sys
import warnings

import pytest

from parallelz.pitfalls.linter import Linter
from parallelz.serialize.setups.engine_names import EngineNames

LAB = """
import argparse, logging, os
params, args = {"rate": 1}, argparse.Namespace(rate=1)
logger, environ = logging.getLogger("sweep_lab"), os.environ
class Config:
    rate = 1
def run():
    logger.info(environ.get("RATE"))
    return params["rate"] * args.rate * Config.rate
def set_rate(rate):
    params["rate"] = rate
def run_with(given):
    return given["rate"]
"""


@pytest.fixture
def warnings_of(tmp_path, monkeypatch):
    """Return a function that checks the map of a script's function with this body."""
    (tmp_path / "sweep_lab.py").write_text(LAB)
    monkeypatch.syspath_prepend(tmp_path)

    def check(body, *, are_forks=False):
        script = tmp_path / "sweep.py"
        script.write_text(f"import sweep_lab\nfrom sweep_lab import *\ndef f(x):\n    {body}\n")
        main = {"__name__": "__main__"}
        exec(compile(script.read_text(), script, "exec"), main)
        with warnings.catch_warnings(record=True, action="always") as caught:
            linter = Linter(EngineNames())
            linter.check_indirect_reads(main["f"], [[1]], is_seeded=False, are_forks=are_forks)
        return [str(each.message) for each in caught if each.category is not ResourceWarning]

    yield check
    del sys.modules["sweep_lab"]


@pytest.mark.parametrize(
    ("body", "name"),
    [
        ("params['rate'] = x; return run()", "params"),
        ("params.update(rate=x); return run()", "params"),
        ("set_rate(x); return params['rate']", "params"),
        ("args.rate = x; return run()", "args"),
        ("setattr(args, 'rate', x); return run()", "args"),
    ],
)
def test_a_change_that_the_other_side_would_miss_gets_a_warning(warnings_of, body, name):
    (text,) = warnings_of(body)
    assert f"Write sweep_lab.{name} in f instead" in text
    assert not warnings_of(body, are_forks=True)


@pytest.mark.parametrize(
    "body",
    [
        "return params['rate'] + run()",
        "sweep_lab.params['rate'] = x; return run()",
        "params['rate'] = x; return run_with(params)",
        "own = Config(); setattr(own, 'rate', x); return params['rate'] + run()",
        "Config.rate = x; return run()",
        "logger.disabled = True; return run()",
        "environ['RATE'] = str(x); return run()",
    ],
)
def test_a_map_that_is_right_is_quiet(warnings_of, body):
    assert not warnings_of(body)
