"""Waits that are cut into pieces, as on Windows, keep their meaning."""

import threading
import time

import pytest

from parallelz.system.signals import waits


@pytest.fixture(autouse=True)
def _short_pieces(monkeypatch):
    monkeypatch.setattr(waits, "WAIT_MAX_S", 0.01)


def test_a_wait_ends_with_its_event_or_its_time():
    event = threading.Event()
    assert not waits.interruptibly(event.wait, 0)
    assert not waits.interruptibly(event.wait, 0.03)
    threading.Timer(0.03, event.set).start()
    assert waits.interruptibly(event.wait)


def test_a_thread_is_awaited_to_its_end():
    thread = threading.Thread(target=time.sleep, args=[0.05])
    thread.start()
    waits.join(thread)
    assert not thread.is_alive()
