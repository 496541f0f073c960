"""No project that changes its modules fares worse than before; see ratchet.py."""

import pytest
import ratchet

pytestmark = pytest.mark.slow

ACCEPTED_AS_SILENT = {  # docs/reference/cluster_limits.md has these cases
    "upgrades/later_map_that_lacks_a_change.view",
    "upgrades/listed_object_of_a_trial.view",
    "upgrades/object_restored_in_place.view",
}


def test_each_project_has_a_row():
    rows, projects = ratchet.read_table().keys(), ratchet.all_projects().keys()
    assert rows == projects, "add the rows of new projects with `ratchet.py --raise-bars NAME`"


def test_a_bar_below_a_release_has_a_reason_and_is_silent_only_as_a_limit():
    table = ratchet.read_table()
    releases = ratchet.releases_in(table)
    lowered = {
        name: row
        for name, row in table.items()
        if any(ratchet.is_worse(row["bar"], row[release]) for release in releases)
    }
    assert [name for name, row in lowered.items() if not row["why"]] == []
    silent = {name for name, row in lowered.items() if row["bar"] == "SILENT"}
    assert silent == ACCEPTED_AS_SILENT


@pytest.mark.parametrize(
    ("results", "error", "output", "expected"),
    [
        ("[1]", None, "", "right"),
        ("[1]", None, "main.py:1: PerformanceWarning: slow", "right"),
        ("[1]", None, "main.py:1: CorrectnessWarning: lab.table", "needless"),
        ("[2]", None, "main.py:1: CorrectnessWarning: lab.table", "warned"),
        ("[]", "cannot send lab.table", "", "warned"),
        ("[]", "list index out of range", "", "error"),
        ("[2]", None, "", "SILENT"),
    ],
)
def test_outcomes(results, error, output, expected):
    loop = {"results": "[1]", "error": None, "output": ""}
    mapped = {"results": results, "error": error, "output": output}
    assert ratchet.outcome_of({"lab.py": "table = []"}, loop, mapped) == expected


@pytest.mark.extended
@pytest.mark.process
@pytest.mark.linux(reason="its programs are forks, and some of their maps must fork")
@pytest.mark.timeout(1200)
def test_no_project_is_below_its_bar():
    table = ratchet.read_table()
    worse = [
        f"{name}: {outcome}, and its bar is {table[name]['bar']}\n{details}"
        for name, (outcome, details) in ratchet.run(ratchet.all_projects()).items()
        if ratchet.is_worse(outcome, table[name]["bar"])
    ]
    assert not worse, "\n".join([*worse, "`ratchet.py --show NAME` repeats one project"])


@pytest.mark.extended
@pytest.mark.process
@pytest.mark.linux(reason="its programs are forks")
@pytest.mark.timeout(600)
def test_comments_change_nothing_that_a_map_would_do():
    projects = ratchet.all_projects().items()
    plain = {name.rpartition(".")[0]: files for name, files in projects if "/" in name}
    commented = {
        f"{name} with comments": {
            file: ratchet.with_comments(text) if file.endswith(".py") else text
            for file, text in files.items()
        }
        for name, files in plain.items()
    }
    plans = ratchet.plans_of(plain | commented)
    assert [name for name in plain if "'sent'" not in str(plans[name]["results"])] == []
    without = {name: plans[name]["results"] for name in plain}
    assert {name: plans[f"{name} with comments"]["results"] for name in plain} == without
