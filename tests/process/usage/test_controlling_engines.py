"""What a client does to engines besides giving them tasks, and how it waits."""

from __future__ import annotations

import io
import signal
import time
from contextlib import redirect_stderr
from pathlib import Path

import pytest
from helpers_gate import wait_at

from parallelz import Client, DirectView

pytestmark = pytest.mark.process

TIMEOUT_S = 30


@pytest.mark.posix(reason="it uses signals that Windows lacks")
def test_any_signal_reaches_engines_that_are_busy_or_stopped(
    rc: Client, dv: DirectView
) -> None:
    dv.execute("import signal; seen = []", block=True)
    for name in ("SIGUSR1", "SIGUSR2"):
        dv.execute(f"signal.signal(signal.{name}, lambda n, _: seen.append(n))", block=True)
    busy = rc[0].apply_async(time.sleep, 0.5)
    rc.send_signal(signal.SIGUSR1)
    rc.send_signal("SIGUSR2", targets=0, block=True)
    busy.get(TIMEOUT_S)
    assert dv["seen"] == [[signal.SIGUSR1, signal.SIGUSR2], [signal.SIGUSR1]]
    rc.send_signal("SIGSTOP", block=True)
    rc.send_signal("SIGCONT", block=False)
    assert dv.apply_sync(abs, -1) == [1, 1]
    with pytest.raises(ValueError, match="no signal 'SIGNAL'"):
        rc.send_signal("SIGNAL")


def test_to_clear_without_waiting_keeps_the_order_of_calls(rc: Client, dv: DirectView) -> None:
    dv.push({"a": 1, "b": 1}, block=True)
    busy = rc[0].apply_async(time.sleep, 0.5)
    cleared = [rc.clear(block=False), rc[1].clear(block=False)]
    dv["b"] = 2
    assert not busy.ready() or busy.get() is None
    assert dv.apply_sync_bound(lambda ns: sorted({"a", "b"} & set(ns))) == [["b"], ["b"]]
    assert all(result is not None and result.successful() for result in cleared)


def test_the_client_waits_for_futures_and_for_engines_without_blocking(rc: Client) -> None:
    futures = [rc.executor().submit(time.sleep, 0.1) for _ in range(2)]
    assert rc.wait(futures, TIMEOUT_S)
    assert all(future.done() for future in futures)
    assert rc.wait_for_engines(2, block=False).result(TIMEOUT_S) is None
    with pytest.raises(TimeoutError, match=r"3 engines not ready in 0\.1 seconds"):
        rc.wait_for_engines(3, 0.1, block=False).result(TIMEOUT_S)


def test_progress_bars_of_the_client_go_on(rc: Client, tmp_path: Path) -> None:
    class Screen(io.StringIO):
        def write(self, text: str) -> int:
            (tmp_path / "gate").touch()  # the tasks end only after their bar has appeared
            return super().write(text)

    ar = rc.load_balanced_view().map_async(wait_at, [tmp_path / "gate"] * 4)
    with redirect_stderr(Screen()) as screen:
        rc.wait_interactive(timeout=TIMEOUT_S)
        assert ar.ready()
        with pytest.raises(TimeoutError, match="3 engines not ready"):
            rc.wait_for_engines(3, 0.2, interactive=True)
    shown = screen.getvalue()
    assert "4/4" in shown
    assert "2/3" in shown
