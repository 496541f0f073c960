"""The parts that judge edited projects. ``python tests/generated --edits`` runs them."""

from __future__ import annotations

from dataclasses import replace

import pytest

from generated.comparing import Verdict
from generated.edits.history import steps_of
from generated.edits.judging import Finding, compare
from generated.edits.projects import Edit, Link, Map, Project, Term, project_of
from generated.edits.running import Run
from generated.edits.simplifying import Simplifier

NOTHING = Edit("nothing", ["t0"], "m0", "script", 1, None, trouble_at=2, restarts=False)
NEW_VALUE = replace(NOTHING, kind="value")
BEGAN_NS = 100
OLD_HIT = f"GOT [{{'t0': 1.0, 'time': {BEGAN_NS - 1}}}]"
PLAIN = Term("text", [])


def computed(value: float) -> str:
    return f"GOT [{{'t0': {value}, 'time': {BEGAN_NS + 1}}}]"


def words_for(
    text: str, term: Term = PLAIN, edit: Edit = NEW_VALUE, first_step: int = 1, **options: str
) -> list[str]:
    """Judge the `text` that a map prints in the second step, in which its loop gives 2."""

    def runs(last: str) -> list[Run]:
        first = Run(f"\nMAP m0\n{computed(1.0)}", 0, BEGAN_NS)
        return [first, Run(f"\nMAP m0\n{last}", first_step, BEGAN_NS)]

    project = Project({"t0": term}, {"m0": Map(["t0"], [10], **options)}, [NOTHING, edit])
    findings = compare(project, steps_of(project), runs(computed(2.0)), runs(text))
    return [finding.verdict.word for finding in findings]


@pytest.mark.parametrize(
    ("output", "words"),
    [
        (computed(2.0), []),
        (OLD_HIT, ["stale"]),
        (computed(1.0), ["wrong"]),
        ("GOT []", ["wrong"]),
        (f"CorrectnessWarning: beware\n{OLD_HIT}", ["warned"]),
        (f"CorrectnessWarning: tasks of f change a memo\n{OLD_HIT}", ["stale"]),
        ("FAILED CannotCache no", ["refused"]),
        ("FAILED NameError t0a", ["error"]),
        ("", ["error"]),
    ],
)
def test_a_planted_difference_is_noticed(output: str, words: list[str]) -> None:
    assert words_for(output) == words


def test_a_planned_end_is_no_failure() -> None:
    assert words_for("", edit=replace(NEW_VALUE, trouble="kill")) == []


def test_an_exclusion_covers_only_a_value_from_before_an_edit() -> None:
    term = Term("linecache", [])
    assert words_for(OLD_HIT, term) == ["excluded"]
    assert words_for(OLD_HIT, term, edit=NOTHING) == ["stale"]
    assert words_for(computed(1.0), term) == ["wrong"]  # in a new process


def test_kept_data_is_excluded_only_until_a_restart() -> None:
    term = Term("text", [Link("dict memo", "script")])
    assert words_for(OLD_HIT, term, first_step=0) == ["excluded"]
    assert words_for(OLD_HIT, term, first_step=1) == ["stale"]


def test_a_named_folder_is_excluded_only_if_python_uses_it_too() -> None:
    term = Term("C library", [], spelling="f-string")
    assert words_for(OLD_HIT, term, output="data") == ["excluded"]
    assert words_for(OLD_HIT, term, output="out") == ["stale"]


@pytest.mark.parametrize("is_late", [False, True])
def test_projects_are_valid_python(is_late: bool) -> None:
    for step in steps_of(project_of(0, is_late)):
        for name in [name for name in step.files if name.endswith(".py")]:
            assert compile(step.files[name], name, "exec")


def test_simplifying_keeps_only_what_the_failure_needs() -> None:
    def judge(project: Project) -> list[Finding]:
        """Fail at the first new value of a term that passes a closure."""
        kinds = [edit.kind for edit in project.edits]
        if "value" not in kinds or "closure" not in project.terms.get("t1", PLAIN).kinds:
            return []
        return [Finding(Verdict("stale", "t1", step_count=kinds.index("value") + 1), "m1")]

    links = [Link("dict", "config"), Link("closure", "tools", "star"), Link("super", "model")]
    project = Project(
        {"t0": PLAIN, "t1": Term("json", links, "Path", is_for_some=True)},
        {"m0": Map(["t0"], [10]), "m1": Map(["t0", "t1"], [10], form="method", is_lazy=True)},
        [NOTHING, replace(NOTHING, kind="order"), NEW_VALUE, NOTHING],
        is_notebook=True,
    )
    simplifier = Simplifier(project, *judge(project), judge)
    simplifier.simplify()
    assert simplifier.project == Project(
        {"t1": Term("literal", [Link("closure", "script")])},
        {"m1": Map(["t1"], [10])},
        [NEW_VALUE],
    )
