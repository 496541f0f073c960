"""The chart and the tables behind it show what the result files contain."""

import json

from benchmarks import again, chart, whole

PAGE = (chart.RESULTS_DIR.parent / "README.md").read_text("utf-8")


def figures(name):
    return json.loads((chart.RESULTS_DIR / f"{name}.json").read_text("utf-8"))["figures"]


def test_the_page_has_the_recorded_times_of_repeated_maps():
    for place in again.PLACES:
        assert again.render(place, figures("again")[place]) in PAGE


def test_the_page_has_the_recorded_times_of_whole_scripts():
    rows = {
        job: {system: whole.Cell(**cell) for system, cell in row.items()}
        for job, row in figures("whole").items()
    }
    ratios, seconds, *_ = whole.render(rows).split("\n\n")
    assert ratios in PAGE
    assert seconds in PAGE


def test_the_chart_leaves_out_no_job():
    assert chart.SCRIPTS.keys() == whole.JOBS.keys()
    assert chart.CELLS.keys() == again.JOBS.keys()
