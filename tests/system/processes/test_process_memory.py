"""The size of a process follows what it allocates."""

from __future__ import annotations

import os

import pytest

from parallelz.system.processes.process_memory import private_bytes, resident_bytes


@pytest.mark.parametrize("measure", [private_bytes, lambda: resident_bytes(os.getpid())])
def test_memory_counts_once_it_is_filled(measure) -> None:
    before = measure()
    data = b"x" * 80_000_000
    assert measure() - before == pytest.approx(len(data), rel=0.5)


def test_a_process_that_does_not_exist_has_none() -> None:
    assert resident_bytes(2**30) == 0
