"""Traces follow the documented Trace Event Format, as strictly as Perfetto reads it.

https://docs.google.com/document/d/1CvAClvFfyA5R-PhYUmn5OOQtYMH4h6I0nSsKchNAySU
"""

from __future__ import annotations

import random
from itertools import pairwise
from typing import Annotated, Literal

import msgspec
from msgspec import Meta
from test_past_run import record

from parallelz.client.performance.past_run import run_of
from parallelz.client.performance.trace import trace_of
from parallelz.ids import TaskId
from parallelz.protocol.messages import Dependency, TaskOptions

Positive = Annotated[float, Meta(ge=0)]


class Event(msgspec.Struct, tag_field="ph", forbid_unknown_fields=True):
    """What all events have."""

    name: str
    pid: int


class Named(Event, tag="M"):
    name: Literal["process_name", "thread_name", "thread_sort_index"]  # type: ignore[assignment]
    args: dict[str, str | int]
    tid: int


class Count(Event, tag="C"):
    ts: Positive
    args: dict[str, Positive]


class Slice(Event, tag="X"):
    ts: Positive
    dur: Positive
    tid: int
    cat: str
    args: dict[str, str | float]

    def span_ns(self) -> tuple[int, int]:
        """Return begin and end as Perfetto rounds them."""
        begin_ns = round(self.ts * 1000)
        return begin_ns, begin_ns + round(self.dur * 1000)


class ArrowStart(Event, tag="s"):
    ts: Positive
    tid: int
    cat: str
    id: int


class ArrowEnd(ArrowStart, tag="f"):
    bp: Literal["e"]


class Trace(msgspec.Struct, forbid_unknown_fields=True):
    traceEvents: list[Named | Count | Slice | ArrowStart | ArrowEnd]
    displayTimeUnit: Literal["ms", "ns"]


def test_every_task_and_arrow_is_shown() -> None:
    chance = random.Random(7)
    records, free_s = [], [0.0, 0.0]
    for number in range(2000):  # each begins when the one before it ends
        engine = number % 2
        begin_s, free_s[engine] = free_s[engine], free_s[engine] + chance.expovariate(1e4)
        needs = Dependency([TaskId(f"me-{number - 2}")]) if number > 1 else None
        options = msgspec.msgpack.encode(TaskOptions(after=needs))
        records.append(record(number, begin_s, free_s[engine], engine=engine, options=options))
    latest_s = max(each["completed"] for each in records)  # type: ignore[type-var]
    for each in records:  # so that no clock is corrected
        each |= {"arrived": each["submitted"], "received": latest_s}
    trace = msgspec.json.decode(trace_of(run_of(records)), type=Trace)
    slices = [event for event in trace.traceEvents if isinstance(event, Slice)]
    assert len(slices) == 2000
    spans: dict[tuple[int, int], list[tuple[int, int]]] = {}
    for each in slices:
        spans.setdefault((each.pid, each.tid), []).append(each.span_ns())
    for track in spans.values():
        for (_, end_ns), (begin_ns, _) in pairwise(track):
            assert begin_ns >= end_ns
    arrows = [event for event in trace.traceEvents if isinstance(event, ArrowStart)]
    assert len(arrows) == 2 * 1998
    for arrow in arrows:
        at_ns = round(arrow.ts * 1000)
        track = spans[arrow.pid, arrow.tid]
        assert any(begin_ns <= at_ns <= end_ns for begin_ns, end_ns in track)
