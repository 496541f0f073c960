"""The state of a cluster as metrics, in the text format of Prometheus.

Every figure comes from one `Overview`, so a scrape costs the controller some microseconds for
each engine, however many tasks there are. Labels have low cardinality, such as hosts and
states, and never names of functions or ids.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Literal, NamedTuple, get_args

from parallelz.protocol.answers import HostLoad, Overview
from parallelz.protocol.messages import Status

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

ENGINE_STATES = ("idle", "busy", "reserved", "draining", "away")

Sample = tuple[str, Mapping[str, str], float]
"""The suffix of the metric's name, the labels, and the value."""


class Metric(NamedTuple):
    """A metric: its name, type and help text."""

    name: str
    kind: Literal["gauge", "counter", "summary"]
    help: str


UP = Metric("parallelz_up", "gauge", "Whether the controller answers.")
ENGINES = Metric("parallelz_engines", "gauge", "Engines by host and state.")
TASKS = Metric(
    "parallelz_tasks",
    "gauge",
    "Unfinished tasks: running, placed ahead on a busy engine, ready for an engine, or waiting"
    " for other tasks.",
)
ENDED = Metric("parallelz_tasks_ended_total", "counter", "Ended tasks by how they ended.")
QUEUED = Metric(
    "parallelz_task_queue_seconds",
    "summary",
    "How long tasks were ready before they got an engine.",
)
RAN = Metric("parallelz_task_run_seconds", "summary", "How long tasks ran.")
RECEIVED = Metric(
    "parallelz_received_bytes_total",
    "counter",
    "What clients and engines have sent, including data in shared memory.",
)
MEMORY = Metric(
    "parallelz_memory_bytes",
    "gauge",
    "Resident memory by role: of all engines, and of the controller and the recorder if they"
    " are on the host where the metrics are read.",
)
HELD = Metric(
    "parallelz_held_bytes",
    "gauge",
    "Large values that other hosts hold, in memory and on disk.",
)
TRANSFERRED = Metric(
    "parallelz_transferred_bytes_total",
    "counter",
    "Large values that other hosts have received and sent. Relayed is the part of the received"
    " ones that came from another host through the controller.",
)
UNRECORDED = Metric(
    "parallelz_unrecorded_bytes", "gauge", "Records that the history does not have yet."
)
TROUBLE = Metric("parallelz_history_failing", "gauge", "Whether the database fails.")


def metrics_text(overview: Overview | None, memory_bytes: Mapping[str, int]) -> str:
    """Return the metrics of a cluster.

    Parameters
    ----------
    overview
        None: the controller does not answer.
    memory_bytes
        See `sampling.memory_by_role`.
    """
    lines = [*_lines(UP, [("", {}, int(overview is not None))])]
    if overview is not None:
        for metric, samples in _samples(overview, memory_bytes):
            lines += _lines(metric, samples)
    return "\n".join(lines) + "\n"


def _samples(
    overview: Overview, memory_bytes: Mapping[str, int]
) -> Iterator[tuple[Metric, list[Sample]]]:
    loads, totals = overview.engines, overview.totals
    engines: Counter[tuple[str, str]] = Counter((load.host, load.state) for load in loads)
    hosts = dict.fromkeys(load.host for load in loads)
    yield (
        ENGINES,
        [
            ("", {"host": host, "state": state}, engines[host, state])
            for host in hosts
            for state in ENGINE_STATES
        ],
    )
    running = sum(bool(load.task) for load in loads)
    states = {
        "running": running,
        "placed": sum(load.placed_count for load in loads) - running,
        "ready": overview.ready_count,
        "waiting": overview.waiting_count,
    }
    yield TASKS, _by("state", states)
    # All of them, because a rate needs a value from before the first failure.
    ends = {status: overview.ended_counts.get(status, 0) for status in get_args(Status)}
    yield ENDED, _by("end", ends)
    yield QUEUED, [("_sum", {}, totals.queued_s), ("_count", {}, totals.placed_count)]
    yield RAN, [("_sum", {}, totals.ran_s), ("_count", {}, totals.ran_count)]
    yield RECEIVED, [("", {}, totals.received_bytes)]
    yield MEMORY, _by("role", memory_bytes)
    yield from _host_samples(overview.hosts)
    yield UNRECORDED, [("", {}, totals.unrecorded_bytes)]
    yield TROUBLE, [("", {}, int(bool(overview.trouble)))]


def _host_samples(loads: Iterable[HostLoad]) -> Iterator[tuple[Metric, list[Sample]]]:
    held: Counter[tuple[str, str]] = Counter()  # a host may have several depots
    moved: Counter[tuple[str, str]] = Counter()
    for load in loads:
        held[load.host, "memory"] += max(load.held_bytes - load.spilled_bytes, 0)
        held[load.host, "disk"] += load.spilled_bytes
        moved[load.host, "received"] += load.received_bytes
        moved[load.host, "sent"] += load.sent_bytes
        moved[load.host, "relayed"] += load.relayed_bytes
    for metric, label, counts in ((HELD, "where", held), (TRANSFERRED, "direction", moved)):
        yield metric, [("", {"host": h, label: name}, n) for (h, name), n in counts.items()]


def _by(label: str, values: Mapping[str, float]) -> list[Sample]:
    return [("", {label: name}, value) for name, value in values.items()]


def _lines(metric: Metric, samples: Iterable[Sample]) -> Iterator[str]:
    yield f"# HELP {metric.name} {metric.help}"
    yield f"# TYPE {metric.name} {metric.kind}"
    for suffix, labels, value in samples:
        pairs = ",".join(f'{name}="{_escaped(text)}"' for name, text in labels.items())
        yield f"{metric.name}{suffix}{f'{{{pairs}}}' if pairs else ''} {value}"


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
