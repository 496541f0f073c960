"""The error of a task whose argument failed is that error, and an ImpossibleDependency."""

from __future__ import annotations

import pickle

import pytest

from parallelz import EngineError, ImpossibleDependency, RemoteError, TaskAborted, TaskTimeout
from parallelz.client.results.outcomes import make_impossible
from parallelz.errors import exception_state, remote_error


def raised(error: Exception) -> RemoteError:
    return remote_error(exception_state(error), type(error).__name__, str(error), "trace")


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (raised(ZeroDivisionError("by zero")), ZeroDivisionError),
        (raised(FileNotFoundError(2, "No such file", "data.csv")), FileNotFoundError),
        (raised(ExceptionGroup("several", [KeyError(1)])), ExceptionGroup),
        (raised(SystemExit(1)), RemoteError),
        (TaskAborted("client-1", "by the user"), TaskAborted),
        (TaskTimeout("too slow"), TaskTimeout),
        (EngineError("died"), EngineError),
        (ImpossibleDependency("never"), ImpossibleDependency),
    ],
)
def test_it_is_both_also_after_pickling(error: Exception, kind: type[Exception]) -> None:
    text = str(error)
    make_impossible(error).add_note("It did not run.")
    for each in (error, pickle.loads(pickle.dumps(error))):
        assert isinstance(each, kind)
        assert isinstance(each, ImpossibleDependency)
        assert (str(each), each.__notes__[-1]) == (text, "It did not run.")
