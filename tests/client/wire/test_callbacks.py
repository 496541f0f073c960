"""Callbacks of results run, also while the program exits."""

from __future__ import annotations

import threading

import pytest

from parallelz.client.wire.callbacks import CallbackThread


def test_callbacks_run_at_the_close_if_no_thread_can_start(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refuse(thread: threading.Thread) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    called: list[int] = []
    callbacks = CallbackThread()
    for number in range(3):
        callbacks.call(lambda number=number: called.append(number))  # type: ignore[misc]
    callbacks.close()
    assert called == [0, 1, 2]


def test_callbacks_run_after_the_close_too() -> None:
    callbacks = CallbackThread()
    called = threading.Semaphore(0)
    callbacks.call(called.release)
    callbacks.close()
    callbacks.call(called.release)
    assert called.acquire(timeout=10.0)
    assert called.acquire(timeout=10.0)
    callbacks.close()
