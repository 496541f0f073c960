"""A warning that guesses neither changes what is sent, nor fails a call."""

import random
import signal
import warnings

import pytest

from parallelz import CorrectnessWarning
from parallelz.client.wire.outgoing.definitions import Definitions
from parallelz.pitfalls.failsafe import findings_of
from parallelz.pitfalls.linter import Linter, watching_variables
from parallelz.serialize import payload
from parallelz.serialize.functions.cache import DefinitionCache
from parallelz.serialize.setups.engine_names import EngineNames

SCRIPT = """
import random
rng = random.Random(1)
samplers = {"uniform": lambda: rng.random()}
def sample(): return samplers["uniform"]()
def double(x): return 2 * x
"""


@pytest.fixture
def script():
    names = {"__name__": "__main__"}
    exec(SCRIPT, names)
    return names


@pytest.mark.parametrize(
    "check",
    [
        "copied_rng.check_pickled",
        "copied_rng.check_module_values",
        "module_values.ModuleVariables.check",
        "name_conflicts.NameConflicts.check_pickled",
        "name_conflicts.NameConflicts.check_engines",
        "repeated_rng.SentGenerators.check",
        "watched_variables.WatchedVariables.__init__",
        "watched_variables.WatchedVariables.check",
    ],
)
def test_a_check_that_fails_changes_nothing(check, script, monkeypatch):
    failures = []

    def fail(*args):
        failures.append(args)
        raise RecursionError

    monkeypatch.setattr(f"parallelz.pitfalls.{check}", fail)
    double, linter = script["double"], Linter(EngineNames())
    sent = Definitions(list, linter=linter).of(double)
    assert sent.digest == DefinitionCache().definition_of(double).digest
    payload.dump(call := (payload.PLAIN, (random.Random(1),), {}))
    linter.check_calls("double", [call])
    linter.check_engines()
    assert [*watching_variables((double(k) for k in range(3)), double)] == [0, 2, 4]
    assert failures


def test_a_warning_as_an_error_is_raised_each_time_and_withholds_no_global(script):
    definitions = Definitions(list)
    for _ in range(2):
        with warnings.catch_warnings(action="error"), pytest.raises(CorrectnessWarning):
            definitions.of(script["sample"])
    with warnings.catch_warnings(action="ignore"):
        assert b"cannot be pickled" not in definitions.of(script["sample"]).payload.data


def test_functions_among_the_arguments_are_checked(script):
    with pytest.warns(CorrectnessWarning, match="random generator 'rng'"):
        Linter(EngineNames()).checking(payload.dump, [script["sample"]])


def test_the_error_of_a_signal_handler_is_no_failure_of_a_check():
    def time_out(*_):
        raise TimeoutError

    before = signal.signal(signal.SIGTERM, time_out)
    try:
        with pytest.raises(TimeoutError):
            findings_of(signal.raise_signal, signal.SIGTERM)
    finally:
        signal.signal(signal.SIGTERM, before)
