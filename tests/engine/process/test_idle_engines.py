"""Hundreds of idle engines must cost their host next to nothing."""

import os
import time

import psutil
import pytest

import parallelz
from parallelz.transport.unix import is_supported

pytestmark = pytest.mark.process


@pytest.mark.skipif(not is_supported(), reason="ZeroMQ's threads wake up for heartbeats")
def test_an_idle_engine_wakes_about_once_a_second():
    def wake_count():
        threads = (psutil.Process(thread.id) for thread in engine.threads())
        return sum(thread.num_ctx_switches().voluntary for thread in threads)

    def is_quiet():
        before = wake_count()
        time.sleep(2)
        return wake_count() - before <= 3

    with parallelz.Cluster(n=1) as rc:
        engine = psutil.Process(rc[0].apply_sync(os.getpid))
        assert any(is_quiet() for _ in range(10))  # it tidies up after its task first
