"""The benchmark of maps in a loop compares results, and records its figures."""

import pytest
from benchmarks import chart, loops, parts

TINY = """
def main(run):
    return sum(sum(run(abs, range(-count, 0))) for count in (2, 3))
"""


@pytest.mark.process
@pytest.mark.linux(reason="its pools are forked")
@pytest.mark.slow
def test_all_systems_run_and_are_recorded(monkeypatch, tmp_path, capsys):
    pytest.importorskip("joblib")
    monkeypatch.setattr(parts, "RESULTS_DIR", tmp_path)
    monkeypatch.setattr(chart, "RESULTS_DIR", tmp_path)
    monkeypatch.setattr(loops, "JOBS", {"tiny": TINY})
    assert loops.main(["--rounds", "1", "--json"]) == 0
    rows = chart.recorded("loops")
    assert rows["tiny"].keys() == loops.SYSTEMS.keys()
    assert loops.render(rows) in capsys.readouterr().out


def test_a_system_with_another_result_gets_no_figure(monkeypatch):
    monkeypatch.setattr(loops, "measure", lambda job, system: (1.0, float(system == "map")))
    with pytest.raises(RuntimeError, match="map gives another result"):
        loops.compare("ensemble", ["loop", "map"], rounds=1)


def test_the_table_has_medians_and_their_ratio_to_the_loop():
    def rounds(*times_s):
        return [{"time_s": each} for each in times_s]

    table = loops.render({"job": {"loop": rounds(4, 9, 3), "map": rounds(1, 2, 8)}})
    assert "| job | 4.00 | 2.00 |" in table
    assert table.endswith("| **1.00** | **0.50** |")
