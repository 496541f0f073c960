"""A client respects the signal handlers of its program, and leaves nothing behind."""

import asyncio
import faulthandler
import signal
import subprocess
import sys

import pytest

from parallelz.system.python.signal_delay import signal_delay

pytestmark = pytest.mark.process

TIMEOUT_S = 120


def run(program, directory):
    command = [sys.executable, "-c", program]
    done = subprocess.run(
        command, cwd=directory, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert done.returncode == 0, done.stderr
    return done


@pytest.fixture
def noted():
    """Yield the calls of a handler of SIGUSR1 and SIGUSR2."""
    calls = []
    numbers = (signal.SIGUSR1, signal.SIGUSR2)
    before = [signal.signal(k, lambda number, _: calls.append(number)) for k in numbers]
    yield calls
    for number, handler in zip(numbers, before, strict=True):
        signal.signal(number, handler)


@pytest.mark.posix(reason="it uses signals that Windows lacks")
def test_a_handler_in_c_runs_once_during_a_wait_and_after_it(lv, noted, tmp_path):
    with (tmp_path / "stacks").open("w") as file:
        faulthandler.register(signal.SIGUSR1, file, all_threads=False, chain=True)
        try:
            signal_delay.call_whole(lambda: signal.raise_signal(signal.SIGUSR1))
            lv.map_sync(abs, range(3))
            signal.raise_signal(signal.SIGUSR1)
        finally:
            faulthandler.unregister(signal.SIGUSR1)
    assert (tmp_path / "stacks").read_text().count("most recent call first") == len(noted) == 2


@pytest.mark.usefixtures("noted")
@pytest.mark.posix(reason="it uses signals that Windows lacks")
def test_asyncio_gets_a_delayed_signal_once():
    async def main():
        loop, calls, end = asyncio.get_running_loop(), [], asyncio.Event()
        loop.add_signal_handler(signal.SIGUSR1, calls.append, 1)
        loop.add_signal_handler(signal.SIGUSR2, end.set)
        signal_delay.call_whole(lambda: signal.raise_signal(signal.SIGUSR1))
        signal.raise_signal(signal.SIGUSR2)
        await end.wait()
        return calls

    assert asyncio.run(main()) == [1]


@pytest.mark.posix(reason="it uses signals that Windows lacks")
def test_a_handler_that_raises_does_not_hold_back_the_next_signal(noted):
    signal.signal(signal.SIGUSR1, lambda *_: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        signal_delay.call_whole(
            lambda: [*map(signal.raise_signal, (signal.SIGUSR1, signal.SIGUSR2))]
        )
    assert noted == [signal.SIGUSR2]


LEAVES_NOTHING = """
import asyncio, faulthandler, gc, multiprocessing, signal, sys, threading, parallelz
from parallelz.system.python.signal_actions import _native_handler

def state():
    handlers = [(signal.getsignal(k), _native_handler(k)) for k in signal.valid_signals()]
    return handlers, sys.excepthook, sys.meta_path[:], threading.enumerate(), gc.isenabled()

def use(apply):
    ours, theirs = multiprocessing.Pipe()
    apply(lambda end: end.send(1), [theirs])
    assert ours.recv() == 1
    assert callable(signal.getsignal(signal.SIGTERM)) and _native_handler(signal.SIGTERM)

async def main():
    async with parallelz.Cluster(n=1, store="none") as rc:
        await rc[0].apply_async(abs, 1)

faulthandler.register(signal.SIGHUP)
before = state()
with parallelz.Cluster(n=1, store="none") as rc:
    rc.cluster.connect_client_sync().close()
    use(rc[:].map_sync)
    (closing := threading.Thread(target=rc.close)).start()
    closing.join()
    assert not _native_handler(signal.SIGTERM)
    with rc.cluster.connect_client_sync() as later:
        use(later[:].map_sync)
assert state() == before, state()
with parallelz.Pool(1) as pool:
    use(pool.map)
assert state() == before, state()
asyncio.run(main())
assert state() == before, state()
"""


@pytest.mark.posix(reason="it uses signals that Windows lacks")
def test_no_handler_hook_or_thread_stays_after_the_last_client(tmp_path):
    run(LEAVES_NOTHING, tmp_path)


IN_IPYTHON = """
import parallelz
from IPython.core.interactiveshell import InteractiveShell

shell = InteractiveShell.instance()
state = lambda: (shell.custom_exceptions, shell.events.callbacks["post_run_cell"][:])
before = state()
shell.user_ns["cluster"] = cluster = parallelz.Cluster(n=1, store="none")
with cluster.start_and_connect_sync():
    during = state()
assert state() == before != during
with cluster.connect_client_sync():
    assert state() == during
shell.run_cell('''
import numpy
with cluster.connect_client_sync() as rc:
    rc[0].apply_sync(numpy.zeros, 1)[0] = 1
''')
assert state() == before
"""


def test_a_shell_shows_the_last_error_with_its_hint_and_then_loses_our_hooks(
    tmp_path, monkeypatch
):
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    done = run(IN_IPYTHON, tmp_path)
    assert (done.stdout + done.stderr).count(".copy()") == 1
