"""The parts that judge generated programs. ``python tests/generated`` runs the programs."""

from __future__ import annotations

import contextlib
import io
from pathlib import Path

import pytest

from generated import exclusions
from generated.comparing import Verdict, reports_in, verdict_of
from generated.edits.exclusions import ERROR_RULES, RULES
from generated.oracle import run_as_loop
from generated.runner import Case
from generated.shrinking import shrink
from generated.vocabulary import is_map

DOCS = Path(__file__).parents[2] / "docs"
SENTENCES = {
    *exclusions.SENTENCES.values(),
    *RULES.values(),
    *ERROR_RULES.values(),
    *(known.sentence for known in exclusions.KNOWN_SEEDS.values()),
}

TWO_ARRAYS = "g0, g1 = np.zeros(3), np.zeros(3)"
TASK = "def task(x, item): return look(global0=g0, global1=g1), None"
MAP = "out = show(parallelz.map(task, [1, 2], [0, 0]), program0=g0)  # forks"


def run_with_oracle(program: list[str]) -> tuple[list[str], str]:
    """Return the steps that the oracle accepts, and their output."""
    variables: dict = {}
    with contextlib.redirect_stdout(io.StringIO()) as output:
        steps = run_as_loop(lambda *_: program, variables, lambda text: exec(text, variables))
    return steps, output.getvalue()


def case_of(program: list[str]) -> Case:
    steps, output = run_with_oracle(program)
    return Case(steps, reports_in(output))


def judge_with_fault(case: Case, fault: str, warning: str = "") -> Verdict:
    """Judge a stand-in for parallelz, which runs the statement `fault` before each map."""
    faulty = [f"{fault}; {step}" if is_map(step) else step for step in case.program]
    _, output = run_with_oracle(faulty)
    return verdict_of(case.program, case.reports, [("", f"{warning}\n{output}")])


@pytest.mark.parametrize("sentence", sorted(SENTENCES), ids=lambda sentence: sentence.words)
def test_the_manual_has_the_sentence_of_each_exclusion(sentence: exclusions.Sentence) -> None:
    page = (DOCS / sentence.page).read_text("utf-8")
    assert sentence.words in " ".join(page.split())


def test_each_exclusion_names_a_sentence() -> None:
    rules = exclusions.ON_THREADS + exclusions.ON_PROCESSES
    assert {rule.__name__ for rule in rules} <= exclusions.SENTENCES.keys()


def test_each_task_of_the_oracle_begins_with_the_values_of_the_program() -> None:
    task = "def task(x, item): item[0] += x; return look(item0_add=item), None"
    shared_item = "out = show(parallelz.map(task, [1, 2], [g0, g0]), program0=g0)"
    ((first, second, program),) = case_of(["g0 = [10]", task, shared_item]).reports
    assert first[0]["item0_add[0]"] == "11"
    assert second[0]["item0_add[0]"] == "12"
    assert program[0]["program0[0]"] == "10"


def test_the_oracle_drops_invalid_steps_and_excluded_maps() -> None:
    view = "g1 = g0[1:]"
    case = case_of([TWO_ARRAYS, "g0.missing", TASK, MAP, view, MAP])
    assert case.program == [TWO_ARRAYS, TASK, MAP, view]


@pytest.mark.parametrize(
    ("values", "fault", "word", "kind"),
    [
        (TWO_ARRAYS, "pass", "same", ""),
        (TWO_ARRAYS, "g1 = g0", "silent", "merged global/global, forks"),
        (TWO_ARRAYS, "g1[-1] = 7", "silent", "value global, forks"),
        ("g0 = g1 = [0.0]", "g1 = g0.copy()", "silent", "split global/global, forks"),
    ],
)
def test_a_planted_difference_is_noticed(values: str, fault: str, word: str, kind: str) -> None:
    verdict = judge_with_fault(case_of([values, TASK, MAP]), fault)
    assert (verdict.word, verdict.kind) == (word, kind)


def test_a_difference_after_a_warning_is_not_silent() -> None:
    case = case_of([TWO_ARRAYS, TASK, MAP])
    assert judge_with_fault(case, "g1 = g0", "CorrectnessWarning: beware").word == "warned"


@pytest.mark.parametrize(
    ("fault", "word"),
    [
        ("last = lambda k: 0", "silent"),
        ("last = lambda k: exec('class UnsafeMap(Exception): pass\\nraise UnsafeMap')", "same"),
    ],
)
def test_the_last_map_may_be_refused_but_a_warning_is_no_excuse(fault: str, word: str) -> None:
    last_map = "out = show(attempt(lambda: parallelz.map(last, [1, 2]), True))  # forks"
    case = case_of(["last = abs", last_map])
    assert judge_with_fault(case, fault, "CorrectnessWarning: beware").word == word


@pytest.mark.parametrize(
    ("error", "word"), [("ValueError: no", "error"), (None, "hang"), ("", "silent")]
)
def test_a_program_fails_if_its_map_prints_nothing(error: str | None, word: str) -> None:
    case = case_of([TWO_ARRAYS, TASK, MAP])
    assert verdict_of(case.program, case.reports, [(error, "")]).word == word


def test_shrinking_keeps_only_the_steps_that_the_failure_needs() -> None:
    def judge(case: Case) -> Verdict:
        return judge_with_fault(case, "g1 = g0")

    noise = ["g2 = [1]", "g2.append(2)", "obj.a = g2", "Model.p = 3", "put(4)"]
    case = case_of([*noise, TWO_ARRAYS, *noise, TASK, "g0[0] = 0", MAP, *noise, MAP])
    program, verdict = shrink(case.program, judge(case), case_of, judge)
    assert program == [TWO_ARRAYS, TASK, MAP]
    assert verdict.kind == "merged global/global, forks"
