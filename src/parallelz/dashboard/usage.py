"""Engine utilization in the last minutes, in a size independent of the number of engines."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from parallelz.ids import EngineId
from parallelz.protocol.messages import Usage

SPAN_S = 300.0


class Spread(NamedTuple):
    """A quantity across all engines."""

    mean: float
    lowest: float
    highest: float


class Sample(NamedTuple):
    """One moment; None means unknown."""

    at_s: float  # Unix time
    tasks_per_s: float | None
    cpu_percent: Spread | None
    memory_bytes: Spread | None


class UsageHistory:
    """The samples of the last `SPAN_S` seconds."""

    def __init__(self) -> None:
        self.samples: deque[Sample] = deque()

    def add(self, at_s: float, rate: float | None, usage: Mapping[EngineId, Usage]) -> None:
        """Add a sample, and drop those that have become too old."""
        cpu = _spread(each.cpu_percent for each in usage.values())
        memory = _spread(each.memory_bytes for each in usage.values())
        self.samples.append(Sample(at_s, rate, cpu, memory))
        while self.samples[0].at_s < at_s - SPAN_S:
            self.samples.popleft()


def _spread(values: Iterable[float | None]) -> Spread | None:
    known = [value for value in values if value is not None]
    return Spread(sum(known) / len(known), min(known), max(known)) if known else None
