"""Writes a run as a trace, which Perfetto (https://ui.perfetto.dev) and Chrome show.

The format is the Trace Event Format of Chrome. Each host is a process of the trace, and each
engine a thread of it. Times are in microseconds from the first submission.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from itertools import accumulate
from pathlib import Path
from typing import cast

import msgspec

from parallelz.client.performance.files import file_for
from parallelz.client.performance.past_run import PastRun, PastTask
from parallelz.ids import TaskId
from parallelz.protocol.answers import DataLog

Event = dict[str, object]

COUNTS_MAX = 2000  # points of the curve that shows how many tasks wait and run
CLUSTER = 0  # the process of the trace that has the curve
THREADS_START = 100_000  # Perfetto mixes up threads and processes with the same number


def write_trace(run: PastRun, path: str | os.PathLike[str]) -> Path:
    """Write a past run's timeline as a JSON file in Chrome's trace format; return its path."""
    file = file_for(path, "trace", ".json")
    with file.open("w", encoding="utf-8") as stream:
        stream.writelines(_pieces(run))
    return file


def trace_of(run: PastRun) -> str:
    """Return the JSON text of a trace, which shows when each task ran on which engine."""
    return "".join(_pieces(run))


def _pieces(run: PastRun) -> Iterator[str]:
    yield '{"displayTimeUnit":"ms","traceEvents":['
    for number, event in enumerate(trace_events(run)):
        yield (",\n" if number else "\n") + msgspec.json.encode(event).decode()
    yield "\n]}\n"


def trace_events(run: PastRun) -> Iterator[Event]:
    """Yield the events of a Chrome trace file, which shows a past run as a timeline."""
    names = dict.fromkeys(engine.host for engine in run.engines)
    hosts = {host: number for number, host in enumerate(names, start=1)}
    tracks = {engine: number for number, engine in enumerate(run.engines, start=THREADS_START)}
    yield _about("process_name", CLUSTER, name="tasks of the cluster")
    for host, number in hosts.items():
        yield _about("process_name", number, name=host)
    for engine, number in tracks.items():
        yield _about("thread_name", hosts[engine.host], number, name=f"engine {engine.number}")
        yield _about("thread_sort_index", hosts[engine.host], number, sort_index=number)
    yield from _counts(run)
    if run.data is not None:
        yield from _data(run, run.data, hosts)
    needed = {need for task in run.tasks for need in task.needs}
    placed = {task.id: task for task in run.tasks if task.id in needed}

    def place(task: PastTask, at_s: float) -> Event:
        at_us = _microseconds(at_s - run.start_s)
        return {"pid": hosts[task.engine.host], "tid": tracks[task.engine], "ts": at_us}

    number = 0
    for task in run.tasks:
        begin = place(task, task.started_s)
        end_us = _microseconds(task.completed_s - run.start_s)
        yield begin | {
            "ph": "X",
            "name": task.label or task.function,
            "cat": task.status,
            # Rounded like the next task's start: Perfetto drops tasks that overlap by 1 ns.
            "dur": round(end_us - cast("float", begin["ts"]), 3),
            "args": _facts(task),
        }
        for need in dict.fromkeys(task.needs):
            before = placed.get(TaskId(need))
            if before is not None:
                number += 1
                arrow = {"name": "dependency", "cat": "dependency", "id": number}
                # An arrow begins inside a task, and not at its very end.
                begin_s = before.completed_s - min(before.ran_s / 2, 1e-6)
                yield place(before, begin_s) | arrow | {"ph": "s"}
                yield place(task, task.started_s) | arrow | {"ph": "f", "bp": "e"}


def _about(kind: str, process: int, thread: int = 0, **args: object) -> Event:
    return {"ph": "M", "name": kind, "pid": process, "tid": thread, "args": args}


def _facts(task: PastTask) -> dict[str, object]:
    """Return the details that a trace viewer shows when a task is clicked."""
    facts = {
        "task": task.id,
        "function": task.function,
        "status": task.status,
        "error": task.error,
        "retries": task.retries_count,
        "arguments sent in ms": _milliseconds(task.arrived_s - task.submitted_s),
        "waited in ms": _milliseconds(task.started_s - task.arrived_s),
        "result sent in ms": _milliseconds(task.received_s - task.completed_s),
        "arguments in bytes": task.argument_bytes,
        "result in bytes": task.result_bytes,
    }
    return {name: value for name, value in facts.items() if value != ""}


def _counts(run: PastRun) -> Iterator[Event]:
    """Yield the trace events for a curve of how many tasks were waiting and running over time.

    The points are evenly spaced, and their number is limited to keep the file small.
    """
    span_s = run.end_s - run.start_s
    if not span_s:
        return
    points = min(COUNTS_MAX, 2 * len(run.tasks))
    waiting, running = [0] * (points + 1), [0] * (points + 1)

    def point(at_s: float) -> int:
        return min(max(int((at_s - run.start_s) / span_s * points), 0), points)

    for task in run.tasks:
        start = point(task.started_s)
        waiting[point(task.submitted_s)] += 1
        waiting[start] -= 1
        running[start] += 1
        running[point(task.completed_s)] -= 1
    counts = zip(accumulate(waiting), accumulate(running), strict=True)
    for number, (waits, runs) in enumerate(counts):
        yield {
            "ph": "C",
            "name": "tasks",
            "pid": CLUSTER,
            "ts": _microseconds(number * span_s / points),
            "args": {"running": runs, "waiting": waits},
        }


def _data(run: PastRun, log: DataLog, hosts: dict[str, int]) -> Iterator[Event]:
    """Yield the trace events that show how much result data each host held, and its transfers.

    `hosts` maps host names to their process numbers in the trace.
    """
    for at_s, host, nbytes in log.held:
        if host in hosts and at_s <= run.end_s:
            when = {"pid": hosts[host], "ts": _microseconds(max(at_s - run.start_s, 0.0))}
            yield {"ph": "C", "name": "held", "args": {"bytes": nbytes}, **when}
    for number, past in enumerate(log.transfers):
        if past.target in hosts and run.start_s <= past.ended_s <= run.end_s:
            facts = {"bytes": past.nbytes, "from": past.source, "direct": past.is_direct}
            event: Event = {"name": "transfer", "cat": "transfer", "id": number}
            event |= {"pid": hosts[past.target], "args": facts | {"result of": past.task_id}}
            yield event | {"ph": "b", "ts": _microseconds(max(past.began_s - run.start_s, 0.0))}
            yield event | {"ph": "e", "ts": _microseconds(past.ended_s - run.start_s)}


def _microseconds(seconds: float) -> float:
    return round(seconds * 1e6, 3)


def _milliseconds(seconds: float) -> float:
    return round(seconds * 1e3, 3)
