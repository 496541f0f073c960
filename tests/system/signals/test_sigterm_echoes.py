"""A handler of SIGTERM misses only those repeats that would cut its work short."""

import _signal
import pickle
import signal
from functools import partial
from signal import getsignal
from signal import signal as install
from types import SimpleNamespace

import pytest

from parallelz.system.python import internals
from parallelz.system.signals import sigterm_echoes
from parallelz.system.signals.signal_errors import pass_on_signal_error


class PreemptedError(Exception):
    pass


def preempt(*_):
    raise PreemptedError


def is_preempted(number=signal.SIGTERM):
    try:
        signal.raise_signal(number)
    except PreemptedError:
        return True
    return False


@pytest.fixture(autouse=True)
def worker(monkeypatch):
    before = {number: getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    for name in ("signal", "getsignal"):
        monkeypatch.setattr(_signal, name, getattr(_signal, name))
    state = SimpleNamespace(is_ending=True)
    sigterm_echoes.ignore_repeated_sigterm(lambda: state.is_ending)
    yield state
    monkeypatch.undo()
    for number, handler in before.items():
        install(number, handler)


@pytest.mark.parametrize("handler", [preempt, partial(preempt, "model")])
def test_a_handler_that_has_raised_misses_repeats(handler):
    install(signal.SIGTERM, handler)
    assert [is_preempted() for _ in range(3)] == [True, False, False]


def test_a_running_handler_misses_repeats():
    steps = []

    def save(*_):
        steps.append("begun")
        signal.raise_signal(signal.SIGTERM)
        steps.append("saved")

    install(signal.SIGTERM, save)
    signal.raise_signal(signal.SIGTERM)
    assert steps == ["begun", "saved"]


def test_a_handler_that_has_postponed_the_signal_gets_the_next():
    reactions = iter([bool, preempt])
    install(signal.SIGTERM, lambda *_: next(reactions)())
    assert [is_preempted(), is_preempted()] == [False, True]


def test_each_signal_counts_in_a_worker_that_goes_on(worker):
    worker.is_ending = False
    install(signal.SIGTERM, preempt)
    assert [is_preempted(), is_preempted()] == [True, True]


def test_a_much_later_signal_is_no_repeat(monkeypatch):
    monkeypatch.setattr(sigterm_echoes, "REPEAT_MAX_S", 0.0)
    install(signal.SIGTERM, preempt)
    assert [is_preempted(), is_preempted()] == [True, True]


def test_other_signals_are_left_alone():
    install(signal.SIGINT, preempt)
    assert [is_preempted(signal.SIGINT), is_preempted(signal.SIGINT)] == [True, True]


@pytest.mark.parametrize("handler", [preempt, signal.SIG_IGN, signal.SIG_DFL])
def test_a_task_finds_its_own_handler_again(handler):
    install(signal.SIGTERM, handler)
    assert getsignal(signal.SIGTERM) is handler
    assert install(signal.SIGTERM, signal.SIG_IGN) is handler


def test_the_functions_of_signal_can_be_pickled():
    assert pickle.loads(pickle.dumps([install, getsignal])) == [install, getsignal]


@pytest.mark.parametrize("handler", [pass_on_signal_error, partial(pass_on_signal_error)])
def test_our_own_handlers_are_not_wrapped(handler):
    install(signal.SIGTERM, handler)
    assert internals.getsignal(signal.SIGTERM) is handler


def test_the_error_of_a_handler_is_recognized():
    install(signal.SIGTERM, preempt)
    with pytest.raises(PreemptedError) as caught:
        signal.raise_signal(signal.SIGTERM)
    with pytest.raises(PreemptedError):
        pass_on_signal_error(caught.value)
