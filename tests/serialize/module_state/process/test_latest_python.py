"""Programs whose modules behave in another way since Python 3.15."""

import pytest
from helpers_projects import needs_3_15, output_of, run_project

pytestmark = [pytest.mark.process, pytest.mark.slow]

SET_UP = """
import sys
state = {before}
def start(name):
    global state
    sys.started = name
    state = {after}
def solve(_):
    if state == {before}:
        start("solver")
    return getattr(sys, "started", None)
"""


def test_any_constant_may_be_the_flag_of_a_set_up(tmp_path):
    flags = [("False", "True"), ("0", "1"), ("'new'", "''"), ("None", "-1")]
    modules = {f"lab{k}": SET_UP.format(before=a, after=b) for k, (a, b) in enumerate(flags)}
    script = """
        import sys, parallelz, lab0, lab1, lab2, lab3
        lab0.start("solver"), lab1.start("solver"), lab2.start("solver"), lab3.start("solver")
        def each(x):
            for solve in lab0.solve, lab1.solve, lab2.solve, lab3.solve:
                vars(sys).pop("started", None)
                yield solve(x)
        print(*parallelz.map(lambda x: [*each(x)], [1], n=1, context="spawn")[0])
    """
    assert run_project(tmp_path, script, **modules).stdout.split() == ["solver"] * 4


@needs_3_15
def test_a_lazy_value_is_bound_when_the_program_has_bound_it(tmp_path):
    model = "lazy from config import N\ndef simulate(): return N"
    script = """
        import parallelz, used, late
        used.simulate()
        import config, early
        config.N = 5
        def f(_):
            return config.N, early.simulate(), used.simulate(), late.simulate()
        def g(_):
            return late.simulate(), used.simulate(), early.simulate()
        for each in f, g:
            print(parallelz.map(each, [1], n=1, context="spawn") == [each(1)])
        print(*f(1))
    """
    modules = dict.fromkeys(["early", "used", "late"], model)
    found = output_of(tmp_path, script, config="N = 100", **modules)
    assert found.splitlines() == ["True", "True", "5 100 100 5"]


@needs_3_15
def test_a_lazy_submodule_reaches_new_workers_and_the_key(tmp_path):
    script = """
        import parallelz
        lazy import lab.core
        def f(x):
            package = lab
            return package.core.K * x
        for each in f, lambda x: lab.core.K * x:
            print(parallelz.map(each, [1], context="spawn", cache="results"))
    """
    for k in 2, 30:
        assert (
            output_of(tmp_path, script, lab__init="", lab__core=f"K = {k}") == f"[{k}]\n[{k}]"
        )


@needs_3_15
def test_a_namesake_of_a_lazy_attribute_imports_nothing(tmp_path):
    script = """
        import types, parallelz, lab
        options = types.SimpleNamespace(gui=1)
        print(parallelz.map(lambda x: lab.K * options.gui, [1]))
    """
    modules = {"lab__init": "K = 2\nlazy from .windows import gui", "lab__windows": "exit(1)"}
    assert output_of(tmp_path, script, **modules) == "[2]"


@needs_3_15
def test_a_trial_call_of_a_lazy_package_keeps_the_cache(tmp_path):
    modules = {
        "lab__init": "lazy from .core import simulate",
        "lab__core": "lazy from . import units\nlazy from .units import SHIFT\n"
        "def simulate(x): return x * units.K + SHIFT",
        "lab__units": "K, SHIFT = 2, 1",
    }
    script = """
        import parallelz, lab
        {}
        print(parallelz.map(lambda x: lab.simulate(x), [1, 2], cache="results"))
    """
    assert output_of(tmp_path, script.format(""), **modules) == "[3, 5]"
    assert "Found 2 of 2" in run_project(tmp_path, script.format("lab.simulate(1)")).stderr


def test_new_workers_have_the_flags_and_filters_of_the_program(tmp_path):
    script = """
        import sys, warnings, parallelz
        def f(_):
            try:
                warnings.warn("no convergence", RuntimeWarning)
            except RuntimeWarning:
                return __debug__, sys.flags.utf8_mode, sys.get_int_max_str_digits()
        with warnings.catch_warnings(action="error", category=RuntimeWarning):
            print(parallelz.map(f, [1], n=1, context="spawn"))
    """
    flags = ["-O", "-Xutf8=0", "-Xint_max_str_digits=0", "-Xcontext_aware_warnings=1"]
    assert output_of(tmp_path, script, *flags) == "[(False, 0, 0)]"


def test_a_script_may_use_placeholders_of_partial(tmp_path):
    script = """
        from functools import Placeholder, partial
        import parallelz
        square = partial(pow, Placeholder, 2)
        print(parallelz.map(lambda x: square(x), [3]), parallelz.map(square, [4]))
        with parallelz.ProcessPoolExecutor(1) as executor:
            print(executor.submit(lambda: Placeholder).result() is Placeholder)
    """
    assert output_of(tmp_path, script).split() == ["[9]", "[16]", "True"]
