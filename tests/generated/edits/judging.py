"""Compare the results of a project with those of its plain loops."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from generated.comparing import Verdict, in_general, last_lines
from generated.edits.exclusions import Difference, exclusion_of, lacks_called_vectorize
from generated.edits.history import Step, steps_of
from generated.edits.projects import Project
from generated.edits.running import Run, Runner

# From the worst to the best. A "stale" result came from the cache, and a "wrong" one did not.
FAILING = ("hang", "stale", "wrong", "error")
PASSING = ("refused", "warned", "excluded")
# The warning that "tasks of f change" a memo says nothing about stale results.
WARNING = re.compile("(?:Correctness|DataLoss|Performance)Warning: (?!tasks of).*")


class OracleError(Exception):
    """The plain loop of a project has failed."""


class Finding(NamedTuple):
    verdict: Verdict  # the kind of a stale or wrong result is the name of its term
    map_name: str


def findings_of(runner: Runner, project: Project) -> list[Finding]:
    """Run a project, and return what is not plainly right, with the worst first."""
    steps = steps_of(project)
    loops = runner.runs_of(steps, is_loop=True)
    runs = runner.runs_of(steps, project.is_notebook)
    return compare(project, steps, loops, runs)


def compare(
    project: Project, steps: list[Step], loops: list[Run], runs: list[Run]
) -> list[Finding]:
    findings = []
    for count, loop in enumerate(loops, 1):
        for name in project.maps:
            expected = loop.results_of(name)
            if expected is None:
                raise OracleError(loop.text)
            findings += [
                Finding(verdict._replace(step_count=count), name)
                for verdict in _verdicts(project, name, expected, steps[:count], runs[:count])
            ]
    return sorted(findings, key=lambda found: (FAILING + PASSING).index(found.verdict.word))


def _verdicts(
    project: Project, name: str, expected: list[dict], steps: list[Step], runs: list[Run]
) -> Iterator[Verdict]:
    """Judge one map in the last of some steps."""
    run = runs[-1]
    if run.has_hung:
        yield Verdict("hang", "", last_lines(run.text))
        return
    results = run.results_of(name)
    if results is None:
        yield from _verdicts_without_results(run, name, is_planned=bool(steps[-1].edit.trouble))
        return
    if len(results) != len(expected):
        yield Verdict("wrong", "length", f"it has {len(results)} results, not {len(expected)}")
        return
    warning = WARNING.search("".join(each.text_of(name) for each in runs[run.first_step :]))
    for wanted, result in zip(expected, results, strict=True):
        is_hit = result["time"] < run.began_ns
        for key in _differing_keys(wanted, result):
            detail = f"{key} is {result.get(key)}, not {wanted[key]}"
            exclusion = key in project.terms and exclusion_of(
                Difference(project, name, key, is_hit, steps, run.first_step)
            )
            if exclusion:
                yield Verdict("excluded", exclusion, detail)
            elif warning:
                yield Verdict("warned", in_general(warning[0]), detail)
            else:
                yield Verdict("stale" if is_hit else "wrong", key, detail)


def _verdicts_without_results(run: Run, name: str, is_planned: bool) -> Iterator[Verdict]:
    failure = re.search("^FAILED (.*)", run.text_of(name), re.MULTILINE)
    if failure and lacks_called_vectorize(run.text_of(name)):
        yield Verdict("excluded", lacks_called_vectorize.__name__, failure[1])
    elif failure:
        word = "refused" if failure[1].startswith("CannotCache") else "error"
        yield Verdict(word, in_general(failure[1]), last_lines(run.text_of(name)))
    elif not is_planned:
        yield Verdict("error", "no results", last_lines(run.text))


def _differing_keys(wanted: dict, result: dict) -> list[str]:
    keys = [key for key in wanted if key != "time" and result.get(key) != wanted[key]]
    # An output file repeats the terms, so it counts only if they are right.
    return [key for key in keys if key != "out"] or keys
