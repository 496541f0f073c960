"""What Prometheus reads, and what Grafana asks it."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from parallelz.client.performance.metrics import metrics_text
from parallelz.ids import EngineId
from parallelz.protocol.answers import EngineLoad, Overview, Totals

GRAFANA = Path(__file__).parents[3] / "examples" / "grafana.json"
LINE = re.compile(r'([a-z_]+)(?:\{((?:[a-z]+="(?:[^"\\]|\\.)*",?)+)\})? (\S+)')


def _load(number: int, host: str, state: str, function: str) -> EngineLoad:
    counts = (2, 0, 5) if function else (0, 0, 5)
    task = "me-1" if function else ""
    return EngineLoad(EngineId(number), host, "h", 9, state, task, function, 1.0, *counts)  # type: ignore[arg-type]


OVERVIEW = Overview(
    7,
    [_load(0, "node1", "busy", "fit"), _load(1, 'a"b\\', "idle", "")],
    [],
    30,
    4,
    {"ok": 10, "error": 1},
    [],
    "",
    totals=Totals(12.5, 11, 80.0, 11, 2048, 512),
)
TYPES = re.findall(r"^# TYPE (\S+) (\w+)$", metrics_text(OVERVIEW, {}), re.M)


def _samples(text: str) -> dict[str, float]:
    """Return the value of each line, as Prometheus reads it."""
    lines = [line for line in text.splitlines() if not line.startswith("#")]
    found = [LINE.fullmatch(line) for line in lines]
    assert None not in found
    return {line.rpartition(" ")[0]: float(line.rpartition(" ")[2]) for line in lines}


def test_metrics_say_how_the_cluster_is() -> None:
    samples = _samples(metrics_text(OVERVIEW, {"engine": 5000}))
    assert samples["parallelz_up"] == 1
    assert samples['parallelz_engines{host="node1",state="busy"}'] == 1
    assert samples['parallelz_engines{host="a\\"b\\\\",state="idle"}'] == 1
    states = ("running", "placed", "ready", "waiting")
    assert [samples[f'parallelz_tasks{{state="{s}"}}'] for s in states] == [1, 1, 30, 4]
    assert samples['parallelz_tasks_ended_total{end="ok"}'] == 10
    assert samples['parallelz_tasks_ended_total{end="timeout"}'] == 0
    assert samples["parallelz_task_run_seconds_sum"] == 80
    assert samples["parallelz_task_queue_seconds_count"] == 11
    assert samples['parallelz_memory_bytes{role="engine"}'] == 5000


def test_prometheus_itself_can_read_them() -> None:
    parser = pytest.importorskip("prometheus_client.parser")
    text = metrics_text(OVERVIEW, {"engine": 5000})
    families = {f.name: f for f in parser.text_string_to_metric_families(text)}
    # The parser leaves out the end of the names of counters.
    assert set(families) == {name.removesuffix("_total") for name, _ in TYPES}
    assert {f.type for f in families.values()} == {"gauge", "counter", "summary"}
    hosts = {sample.labels["host"] for sample in families["parallelz_engines"].samples}
    assert hosts == {"node1", 'a"b\\'}


def test_absent_controller_is_down() -> None:
    assert _samples(metrics_text(None, {})) == {"parallelz_up": 0}


def test_names_follow_the_conventions() -> None:
    assert len(TYPES) == len(dict(TYPES)) == 12
    for name, kind in TYPES:
        assert re.fullmatch(r"parallelz_[a-z_]+", name)
        assert name.endswith("_total") == (kind == "counter")


def test_dashboard_for_grafana_asks_for_metrics_that_exist() -> None:
    samples = _samples(metrics_text(OVERVIEW, {"engine": 1}))
    names = {key.partition("{")[0] for key in samples}
    labels = {label for key in samples for label in re.findall(r'(\w+)="', key)}
    panels = json.loads(GRAFANA.read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel["targets"]]
    asked = {name for query in queries for name in re.findall(r"parallelz_\w+", query)}
    assert asked == names
    for query in queries:
        used = re.findall(r'(\w+)[=!]~?"', query) + re.findall(r"by \((\w+)\)", query)
        assert set(used) <= labels
