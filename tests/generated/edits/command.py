"""Try the project of one seed, for ``python tests/generated --edits``."""

from __future__ import annotations

import argparse
import functools

from generated.edits.history import print_project
from generated.edits.judging import FAILING, findings_of
from generated.edits.projects import project_of
from generated.edits.running import Runner
from generated.edits.simplifying import Simplifier


def try_seed(runner: Runner, seed: int, arguments: argparse.Namespace) -> str:
    """Run the project of a seed, print what is notable, and return its worst verdict's word."""
    project = project_of(seed, arguments.late)
    label = f"seed {seed} with --late" if arguments.late else f"seed {seed}"
    if arguments.print:
        print(f"# {label}")
        print_project(project)
    findings = findings_of(runner, project)
    for word, kind in dict.fromkeys(finding.verdict[:2] for finding in findings):
        prefix = "FAILED " if word in FAILING else ""
        print(f"{prefix}{label}: {word}: {kind}", flush=True)
    if not findings:
        return "same"

    worst = findings[0]
    if worst.verdict.word in FAILING:
        # Each attempt to shrink a hang would take the whole time limit.
        if worst.verdict.word != "hang" and not arguments.no_shrink:
            simplifier = Simplifier(project, worst, functools.partial(findings_of, runner))
            simplifier.simplify()
            project, worst = simplifier.project, simplifier.finding
        print(f"step {worst.verdict.step_count - 1}, {worst.map_name}: {worst.verdict.detail}")
        print_project(project)
    return worst.verdict.word
