"""The chart and the tables behind it show what the result files contain."""

import pytest
from benchmarks import again, chart, loops, whole

PAGE = (chart.RESULTS_DIR.parent / "README.md").read_text("utf-8")


def test_the_page_has_the_recorded_times_of_repeated_maps():
    for place in again.PLACES:
        assert again.render(place, chart.recorded("again")[place]) in PAGE


def test_the_page_has_the_recorded_times_of_whole_scripts():
    rows = {
        job: {system: whole.Cell(**cell) for system, cell in row.items()}
        for job, row in chart.recorded("whole").items()
    }
    _ratios, seconds, _cpu_seconds, memory, *_ = whole.render(rows).split("\n\n")
    assert seconds in PAGE
    assert memory in PAGE


def test_the_page_has_the_recorded_times_of_maps_in_loops():
    assert loops.render(chart.recorded("loops")) in PAGE


def test_the_chart_leaves_out_no_job():
    assert chart.SCRIPTS.keys() == whole.JOBS.keys()


@pytest.mark.slow
def test_the_chart_can_be_drawn(monkeypatch, tmp_path):
    monkeypatch.setattr(chart, "PICTURE", tmp_path / "speed.png")
    chart.main()
    assert chart.PICTURE.read_bytes().startswith(b"\x89PNG")
