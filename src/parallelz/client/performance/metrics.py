"""The state of a cluster as metrics, in the text format of Prometheus.

Every figure comes from one `Overview`, so a scrape costs the controller some microseconds for
each engine, however many tasks there are. Labels have low cardinality, such as hosts and
states, and never names of functions or ids.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import product
from typing import get_args

from parallelz.protocol.answers import HostLoad, Overview
from parallelz.protocol.messages import Status

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

ENGINE_STATES = ("idle", "busy", "reserved", "draining", "away")

Samples = Mapping[str, float]
"""The values of a metric, by what follows its name: labels, or a suffix."""


def metrics_text(overview: Overview | None, memory_bytes: Mapping[str, int]) -> str:
    """Return the metrics of a cluster, in the text format of Prometheus.

    An `overview` of None means that the controller is down. `memory_bytes` is by kind of
    process.
    """
    text = _metric("up", "Whether the controller answers.", _one(overview is not None))
    return text if overview is None else text + "".join(_metrics(overview, memory_bytes))


def _metrics(overview: Overview, memory_bytes: Mapping[str, int]) -> Iterator[str]:
    loads, totals = overview.engines, overview.totals
    hosts = dict.fromkeys(load.host for load in loads)
    counts: Counter[tuple[str, str]] = Counter((load.host, load.state) for load in loads)
    engines = {key: counts[key] for key in product(hosts, ENGINE_STATES)}
    yield _metric("engines", "Engines by host and state.", _by_host("state", engines))
    running = sum(bool(load.task) for load in loads)
    states = {
        "running": running,
        "placed": sum(load.placed_count for load in loads) - running,
        "ready": overview.ready_count,
        "waiting": overview.waiting_count,
    }
    yield _metric(
        "tasks",
        "Unfinished tasks: running, placed ahead on a busy engine, ready for an engine, or"
        " waiting for other tasks.",
        _by("state", states),
    )
    # All of them, because a rate needs a value from before the first failure.
    ends = {status: overview.ended_counts.get(status, 0) for status in get_args(Status)}
    yield _metric("tasks_ended_total", "Ended tasks by how they ended.", _by("end", ends))
    text = "How long tasks were ready before they got an engine."
    yield _summary("task_queue_seconds", text, totals.queued_s, totals.placed_count)
    yield _summary("task_run_seconds", "How long tasks ran.", totals.ran_s, totals.ran_count)
    text = "What clients and engines have sent, including data in shared memory."
    yield _metric("received_bytes_total", text, _one(totals.received_bytes))
    yield _metric(
        "memory_bytes",
        "Resident memory by role: of all engines, and of the controller and the recorder if"
        " they are on the host where the metrics are read.",
        _by("role", memory_bytes),
    )
    yield from _host_metrics(overview.hosts)
    text = "Records that the history does not have yet."
    yield _metric("unrecorded_bytes", text, _one(totals.unrecorded_bytes))
    is_failing = bool(overview.trouble)
    yield _metric("history_failing", "Whether the database fails.", _one(is_failing))


def _host_metrics(loads: Iterable[HostLoad]) -> Iterator[str]:
    held: Counter[tuple[str, str]] = Counter()  # a host may have several depots
    moved: Counter[tuple[str, str]] = Counter()
    for load in loads:
        held[load.host, "memory"] += max(load.held_bytes - load.spilled_bytes, 0)
        held[load.host, "disk"] += load.spilled_bytes
        moved[load.host, "received"] += load.received_bytes
        moved[load.host, "sent"] += load.sent_bytes
        moved[load.host, "relayed"] += load.relayed_bytes
    text = "Large values that other hosts hold, in memory and on disk."
    yield _metric("held_bytes", text, _by_host("where", held))
    yield _metric(
        "transferred_bytes_total",
        "Large values that other hosts have received and sent. Relayed is the part of the"
        " received ones that came from another host through the controller.",
        _by_host("direction", moved),
    )


def _one(value: int) -> Samples:
    return {"": int(value)}


def _by(label: str, values: Mapping[str, float]) -> Samples:
    return {f'{{{label}="{_escaped(name)}"}}': value for name, value in values.items()}


def _by_host(label: str, values: Mapping[tuple[str, str], float]) -> Samples:
    return {f'{{host="{_escaped(h)}",{label}="{name}"}}': n for (h, name), n in values.items()}


def _summary(name: str, text: str, total: float, count: int) -> str:
    return _metric(name, text, {"_sum": total, "_count": count}, "summary")


def _metric(name: str, text: str, samples: Samples, kind: str = "") -> str:
    """Return one metric in the text format of Prometheus, with `text` as its help line.

    `samples` maps what follows the name, such as labels, to values.
    """
    name = f"parallelz_{name}"
    kind = kind or ("counter" if name.endswith("_total") else "gauge")
    lines = (f"{name}{suffix} {value}\n" for suffix, value in samples.items())
    return f"# HELP {name} {text}\n# TYPE {name} {kind}\n{''.join(lines)}"


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
