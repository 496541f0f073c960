"""The benchmark of whole scripts hides no failure, and its tables say what was measured."""

import os

import pytest
from benchmarks import arguments, forms
from benchmarks.whole import JOBS, QUANTITIES, SCRIPTS_DIR, Cell, compare, main, render

needs_linux = pytest.mark.linux(reason="memory is read from /proc")


@pytest.fixture(autouse=True)
def without_waiting_for_the_disk(monkeypatch):
    monkeypatch.setattr(os, "sync", lambda: None, raising=False)


def cell(*values):
    return Cell([dict.fromkeys(QUANTITIES, value) for value in values])


def test_medians_are_relative_to_the_faster_baseline_and_a_mean_needs_all_jobs():
    rows = {
        "fits": {"multiprocessing": cell(8), "joblib": cell(2), "Pool": cell(1, 1, 99)},
        "images": {"multiprocessing": cell(1), "joblib": Cell([], "failed"), "Pool": cell(18)},
    }
    assert render(rows).splitlines()[2:5] == [
        "| 8,000 curve fits | 4.0 | 1.0 | 0.5 |",
        "| 6 maps over 400 images | 1.0 | failed | 18.0 |",
        "| **geometric mean** | **2.0** | - | **3.0** |",
    ]


def test_without_a_baseline_there_are_times_but_no_ratios():
    ratios, times, *_ = render({"fits": {"Pool": cell(2)}}).split("\n\n")
    assert "| 8,000 curve fits | - |" in ratios
    assert "| 8,000 curve fits | 2.00 |" in times


@needs_linux
def test_a_script_that_fails_differs_or_hangs_gets_no_figure(tmp_path):
    script = tmp_path / "job.py"
    script.write_text("import sys, time; print(eval(sys.argv[1]))")
    row = compare(script, ["2", "1 + 1", "3", "1 / 0"], rounds=2, timeout_s=100)
    assert [each.failure for each in row.values()] == ["", "", "other results", "failed"]
    assert [each.keys() for each in row["2"].samples] == [QUANTITIES.keys()] * 2
    (slow,) = compare(script, ["time.sleep(1000)"], rounds=2, timeout_s=0.1).values()
    assert slow == Cell([], "over 0.1 s")


@needs_linux
def test_warnings_of_ray_are_no_results(tmp_path, capsys):
    warning = "\x1b[33m(raylet)\x1b[0m WARNING: 8 PYTHON worker processes have been started"
    script = tmp_path / "job.py"
    script.write_text("import sys; print(sys.argv[1])")
    row = compare(script, ["2", f"{warning}\n2", f"{warning}\n3"], rounds=1, timeout_s=100)
    assert [each.failure for each in row.values()] == ["", "", "other results"]
    assert "printed ['3'], not ['2']" in capsys.readouterr().err


def test_each_script_is_a_job():
    assert {path.stem for path in SCRIPTS_DIR.glob("*.py")} == {
        *JOBS,
        "forms",
        "systems",
        "with_data",
    }


@needs_linux
@pytest.mark.extended
def test_a_map_with_data_agrees_with_its_loop():
    row = arguments.compare("dictionary", ["loop", "map, copy=False"], 1, 120)
    assert all(0 < cell.median("call_s") < cell.median("time_s") for cell in row.values())


def test_a_form_is_compared_with_its_best_peer():
    times_s = {"loop": 1, "multiprocessing": 8, "joblib": 2, "parallelz": 3}
    row = {system: cell(time_s) for system, time_s in times_s.items()}
    assert forms.render({"file": row}).splitlines()[2].endswith("| 1.5 |")


@needs_linux
@pytest.mark.extended
def test_a_lazy_map_agrees_with_its_loop(capsys):
    forms.main(["--jobs", "endless", "--rounds", "1"])
    assert "| a search in `itertools.count()` | " in capsys.readouterr().out


@needs_linux
@pytest.mark.extended
def test_a_cluster_agrees_with_a_pool(capsys):
    main(["--jobs", "fits", "--systems", "multiprocessing", "Cluster", "--rounds", "1"])
    assert "| **geometric mean** | **1.0** | **" in capsys.readouterr().out


@needs_linux
def test_only_the_other_systems_are_limited_to_one_thread(tmp_path, monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", "3")
    script = tmp_path / "job.py"
    script.write_text(
        "import os, sys\n"
        "assert os.getenv('OMP_NUM_THREADS') == {'map': None, 'joblib': '1'}[sys.argv[1]]"
    )
    row = compare(script, ["map", "joblib"], rounds=1, timeout_s=100)
    assert [each.failure for each in row.values()] == ["", ""]
