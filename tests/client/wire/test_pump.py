"""Which thread sends the messages of a client."""

from __future__ import annotations

import sys

from helpers_controllers import wait_for
from helpers_script import TIMEOUT_S, scripted


def test_a_thread_that_keeps_the_gil_gets_its_tasks_sent(monkeypatch) -> None:
    """As between the slices of a map; the background thread would wait for the GIL."""
    interval_s = sys.getswitchinterval()
    with scripted() as (rc, _), monkeypatch.context() as patch:
        view, pump = rc.load_balanced_view(), rc.connection.pump
        wait_for(lambda: pump._driver == "background")
        patch.setattr("parallelz.client.wire.pump.HANDOVER_S", TIMEOUT_S)
        sys.setswitchinterval(TIMEOUT_S)
        try:
            view.apply_async(abs, 1)
            rc.connection.spin()
            assert not pump.waiting
        finally:
            sys.setswitchinterval(interval_s)
