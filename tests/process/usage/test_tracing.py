"""Spans of tasks belong to the span of their caller."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from parallelz import Client, Cluster, DirectView, LoadBalancedView, bind_kernel

pytestmark = pytest.mark.process

sdk = pytest.importorskip("opentelemetry.sdk.trace", reason="OpenTelemetry is not installed")


def _record_spans(path: Path, processor: str = "SimpleSpanProcessor") -> None:
    """Have an engine write its spans to a file, one on each line."""
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider, export

    file = path.open("a", buffering=1)
    exporter = export.ConsoleSpanExporter(
        out=file, formatter=lambda s: s.to_json(indent=None) + "\n"
    )
    provider = TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(getattr(export, processor)(exporter))
    trace.set_tracer_provider(provider)


def test_tasks_are_spans_below_that_of_the_caller(
    rc: Client, dv: DirectView, lv: LoadBalancedView, tmp_path: Path
) -> None:
    spans = tmp_path / "spans.json"
    dv.apply_sync(_record_spans, spans)
    lv.apply_sync(len, "outside")
    tracer = sdk.TracerProvider(shutdown_on_exit=False).get_tracer("test")
    with tracer.start_as_current_span("analysis") as analysis:
        assert lv.map_sync(abs, range(3), chunksize=1) == [0, 1, 2]
        assert dv.apply_sync(str, 1) == ["1", "1"]
        failing = lv.apply_async(int, "x")
        with pytest.raises(ValueError, match="invalid literal"):
            failing.get()
    found = [json.loads(line) for line in spans.read_text().splitlines()]
    names = sorted(span["name"] for span in found)
    waits = " waits for an engine"
    assert names == sorted(
        name + end for name in ("abs", "abs", "abs", "str", "str", "int") for end in ("", waits)
    )
    context = analysis.get_span_context()
    assert {span["parent_id"] for span in found} == {f"0x{context.span_id:016x}"}
    assert {span["context"]["trace_id"] for span in found} == {f"0x{context.trace_id:032x}"}
    (failed,) = (span for span in found if span["status"]["status_code"] == "ERROR")
    assert failed["attributes"] == {"parallelz.task": failing.msg_ids[0]}
    trace_id = f"{context.trace_id:032x}"
    recorded = rc.db_query({"tags.traceparent": {"$regex": trace_id}}, keys=["msg_id"])
    assert len(recorded) == 6


def test_an_engine_sends_its_last_spans_though_a_kernel_is_attached(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "600000")  # ms; by default, every 5 s
    spans = tmp_path / "spans.json"
    with Cluster(n=1, profile_dir=tmp_path / "profile") as rc:
        rc[0].apply_sync(_record_spans, spans, "BatchSpanProcessor")  # sends them later
        rc[0].apply_sync(bind_kernel)
        tracer = sdk.TracerProvider(shutdown_on_exit=False).get_tracer("test")
        with tracer.start_as_current_span("analysis"):
            assert rc[0].apply_sync(abs, -1) == 1
        assert not spans.read_text()
    assert "abs" in spans.read_text()
