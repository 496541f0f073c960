"""`ipclusterz timeline`, while a cluster runs and afterwards."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from parallelz import Cluster
from parallelz.cli import ipclusterz
from parallelz.errors import ParallelzError

pytestmark = pytest.mark.process


def test_a_run_in_memory_can_be_written_while_it_lasts(tmp_path: Path) -> None:
    path = tmp_path / "run.json"
    with Cluster(n=1, profile_dir=tmp_path, store="memory") as rc:
        rc.load_balanced_view().map_sync(abs, range(3), chunksize=1)
        words = ["timeline", str(path), "--profile-dir", str(tmp_path)]
        assert ipclusterz.run(ipclusterz.build_parser().parse_args(words)) == 0
    events = json.loads(path.read_text())["traceEvents"]
    assert [event["name"] for event in events if event["ph"] == "X"] == ["abs"] * 3


def test_a_run_can_be_written_also_when_it_is_over(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def write(name: str, *options: str) -> int:
        words = ["timeline", str(tmp_path / name), "--profile-dir", str(tmp_path), *options]
        return ipclusterz.run(ipclusterz.build_parser().parse_args(words))

    assert ipclusterz.main(["timeline", "run.json", "--profile-dir", str(tmp_path)]) == 11
    with Cluster(n=1, profile_dir=tmp_path) as rc:
        rc.load_balanced_view().map_sync(abs, range(3), chunksize=1)
        assert write("run.json") == 0
    reading, wrote = capsys.readouterr().out.splitlines()
    assert reading.startswith("Reading the run of ")
    assert wrote == f"Wrote 3 tasks to {tmp_path / 'run.json'}"
    events = json.loads((tmp_path / "run.json").read_text())["traceEvents"]
    assert [event["name"] for event in events if event["ph"] == "X"] == ["abs"] * 3
    assert write("run.html") == 0
    assert "<td>abs</td><td>3</td>" in (tmp_path / "run.html").read_text()
    with pytest.raises(ParallelzError, match="has only 1 run"):
        write("run.html", "--run", "7")
