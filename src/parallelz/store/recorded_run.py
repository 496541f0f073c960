"""The runs of a cluster, as its history knows them."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from typing import NamedTuple

CLOCK_SKEW_S = 3600.0  # how far the clock of a client may differ from the recorder's


class RecordedRun(NamedTuple):
    """One run of a cluster."""

    number: int
    started_s: float
    next_s: float | None  # when the next run started; None: this is the latest

    def submission_times(self) -> tuple[float, float]:
        """Return between which times its tasks were submitted, by any clock."""
        end_s = time.time() if self.next_s is None else self.next_s
        return self.started_s - CLOCK_SKEW_S, end_s + CLOCK_SKEW_S


class EngineChange(NamedTuple):
    """The latest that the history knows about an engine: when it joined, or when it left."""

    engine_uuid: str
    engine_id: int
    changed_s: float
    cause: str  # why it left; "": it has not

    @property
    def has_left(self) -> bool:
        """Whether `changed_s` is when it left."""
        return bool(self.cause)


def recorded_runs(starts: Iterable[Sequence[float]]) -> list[RecordedRun]:
    """Return runs from their numbers and times of start, the latest first."""
    runs: list[RecordedRun] = []
    for number, started_s in starts:
        next_s = runs[-1].started_s if runs else None
        runs.append(RecordedRun(int(number), started_s, next_s))
    return runs
