"""Clients of a controller that has no engines, and may end without a word."""

from __future__ import annotations

import contextlib
import pickle
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest
from helpers_controller import TIMEOUT_S

from parallelz import AsyncResult, Client
from parallelz.client.results.async_result import PICKLE_WAIT_S
from parallelz.controller.controller import ARRIVALS_MAX, Controller
from parallelz.controller.history.recording import Recording
from parallelz.protocol.buffers import INLINE_BYTES_MAX
from parallelz.protocol.items import DEFINITIONS_MAX
from parallelz.transport.security import ClusterSecrets, new_secrets
from parallelz.transport.sockets import term_context


@contextlib.contextmanager
def mortal_controller(secrets: ClusterSecrets) -> Iterator[None]:
    """Serve in a thread; end without a word, as if it were killed."""
    controller = Controller(secrets, Recording(None))
    is_over = threading.Event()

    def serve() -> None:
        while not is_over.is_set():
            controller.turn()

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        controller.stop("")  # wakes it
        thread.join(TIMEOUT_S)
        controller.close()


@pytest.fixture
def secrets() -> Iterator[ClusterSecrets]:
    with tempfile.TemporaryDirectory(prefix="parallelz-") as directory:
        yield new_secrets("", runtime_dir=Path(directory))
        term_context()


def wait_until_queued(rc: Client, results: Sequence[AsyncResult]) -> None:
    give_up_s = time.monotonic() + TIMEOUT_S
    while rc.queue_status()["unassigned"] != len(results):
        assert not any(result.ready() for result in results)
        assert time.monotonic() < give_up_s


@pytest.mark.filterwarnings("ignore:there are no engines")
@pytest.mark.slow
def test_tasks_find_their_functions_at_a_new_controller(secrets: ClusterSecrets) -> None:
    """Even if there are more than either end of a connection remembers."""
    large = np.zeros(INLINE_BYTES_MAX, np.uint8)  # so the client keeps the tasks, too
    with contextlib.ExitStack() as stack:
        with mortal_controller(secrets):
            rc = stack.enter_context(Client(secrets.infos["client"]))
            lv = rc.load_balanced_view()
            results = [
                lv.apply_async(lambda data, number=number: (data, number), large)
                for number in range(DEFINITIONS_MAX + 100)
            ]
            wait_until_queued(rc, results)
        stack.enter_context(mortal_controller(secrets))
        wait_until_queued(rc, results)
        rc.close()


@pytest.mark.filterwarnings("ignore:there are no engines")
def test_pickling_a_result_does_not_wait_until_its_task_has_ended(
    secrets: ClusterSecrets,
) -> None:
    with mortal_controller(secrets), Client(secrets.infos["client"]) as rc:
        result = rc.load_balanced_view().apply_async(sum, np.zeros(INLINE_BYTES_MAX))
        start_s = time.monotonic()
        pickle.dumps(result)
        assert time.monotonic() - start_s < PICKLE_WAIT_S
        assert not result.sent  # the client may have to send the array again


@pytest.mark.parametrize(("count", "pauses"), [(10, [0.02]), (ARRIVALS_MAX // 2, [])])
def test_a_controller_that_is_behind_does_not_pause(secrets, monkeypatch, count, pauses):
    controller, slept = Controller(secrets, Recording(None), clock=lambda: 0.0), []
    with contextlib.closing(controller), monkeypatch.context() as patch:
        patch.setattr(controller._router, "poll", lambda timeout_s: False)
        patch.setattr(controller._router, "receive", lambda count_max: range(count))
        patch.setattr(controller, "_receive", lambda arrival, now_s: None)
        patch.setattr(type(controller._scheduler.roster), "pause_s", lambda *_: 0.02)
        patch.setattr("parallelz.controller.controller.time", Mock(sleep=slept.append))
        controller.turn()
        controller._pause()
    assert slept == pauses
