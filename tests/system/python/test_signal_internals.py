"""The private functions behind `signal` work on this Python, and their absence does no harm."""

import _signal
import runpy
import signal
import sys
from signal import getsignal

import pytest

from parallelz.system.python import internals
from parallelz.system.signals import sigterm_echoes


@pytest.fixture(autouse=True)
def _restored(monkeypatch):
    before = signal.getsignal(signal.SIGTERM)
    for name in ("signal", "getsignal"):
        monkeypatch.setattr(_signal, name, getattr(_signal, name))
    yield
    monkeypatch.undo()
    signal.signal(signal.SIGTERM, before)


def test_the_public_functions_call_the_private_ones():
    calls, install = [], signal.signal
    internals.reroute_signal(lambda *args: calls.append(args) or abs, lambda _: len)
    assert install(signal.SIGTERM, print) is abs
    assert calls == [(signal.SIGTERM, print)]
    assert getsignal(signal.SIGTERM) is len
    assert (signal.signal, signal.getsignal) == (install, getsignal)


def test_our_own_calls_are_not_rerouted():
    internals.reroute_signal(pytest.fail, pytest.fail)
    internals.set_handler(signal.SIGTERM, print)
    assert internals.getsignal(signal.SIGTERM) is print


@pytest.mark.parametrize("missing", ["signal", "getsignal", "the module", "its use"])
def test_a_handler_gets_each_signal_if_a_name_is_missing(monkeypatch, missing):
    def stop(*_):
        raise SystemExit

    with monkeypatch.context() as changed:
        if missing == "the module":
            changed.delitem(sys.modules, "_signal")
        elif missing == "its use":
            changed.delattr(signal, "_signal")
        else:
            changed.delattr(_signal, missing)
        for name, value in runpy.run_path(internals.__file__).items():
            if name in ("_plain_signal", "set_handler", "getsignal"):
                monkeypatch.setattr(internals, name, value)
        sigterm_echoes.ignore_repeated_sigterm(lambda: True)
    signal.signal(signal.SIGTERM, stop)
    assert _signal.getsignal(signal.SIGTERM) is stop
    for _ in range(2):
        with pytest.raises(SystemExit):
            signal.raise_signal(signal.SIGTERM)
