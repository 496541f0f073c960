"""Run a whole program, either with the oracle or with parallelz."""

from __future__ import annotations

import functools
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from generated.comparing import Verdict, reports_in, verdict_of
from generated.finale import finale
from generated.oracle import run_as_loop
from generated.processes import SCRIPT, Workshop, new_main
from generated.steps import StepWriter, second_run
from generated.theme import Theme
from generated.vocabulary import AGAIN, CELLS, CONNECT, PRELUDE, steps_by_process


class Case(NamedTuple):
    program: list[str]  # without the steps that the oracle has dropped
    reports: list[list]  # of its maps, from the oracle


class Runner:
    def __init__(self, workshop: Workshop) -> None:
        self.workshop = workshop

    def case_of_seed(self, seed: int) -> Case:
        theme = Theme(seed)
        case = self._ask_oracle([functools.partial(StepWriter, theme)], theme.has_cells)
        repetition = second_run(theme, case.program)
        return self.case_of(case.program + repetition + finale(seed, theme.routes))

    def case_of(self, program: list[str]) -> Case:
        sources = [lambda *_, steps=steps: steps for steps in steps_by_process(program)]
        return self._ask_oracle(sources, CELLS in program)

    def _ask_oracle(self, sources: list[Callable], has_cells: bool) -> Case:
        """Run a process for each source of steps, as `run_as_loop` takes it."""
        self.workshop.empty_folder()
        program, reports = [], []
        for steps_for in sources:
            steps, output = self.workshop.in_fork(self._run_loop, steps_for, has_cells)
            if steps is None:
                raise RuntimeError(f"the oracle has failed:\n{output}")
            program += [AGAIN, *steps] if program else steps
            reports += reports_in(output)
        return Case([CELLS, *program] if has_cells else program, reports)

    def _run_loop(self, steps_for: Callable, has_cells: bool) -> list[str]:
        self.workshop.remove_import_hook()
        return run_as_loop(steps_for, *new_main(has_cells))

    def verdict(self, case: Case) -> Verdict:
        """Run a program with parallelz, on the engine that earlier programs have used."""
        self.workshop.empty_folder()
        outcomes = (
            self.workshop.in_fork(_run_with_parallelz, steps, CELLS in case.program)
            for steps in steps_by_process(case.program)
        )
        return verdict_of(case.program, case.reports, outcomes)

    def verdict_on_new_engine(self, case: Case) -> Verdict:
        if CONNECT in case.program:
            self.workshop.restart_engine()
        return self.verdict(case)


def _run_with_parallelz(steps: list[str], has_cells: bool) -> str:
    """Run the steps of one process, and return the error that ends them, or ""."""
    # A printed program starts a cluster of its own, so that it runs anywhere.
    connect = CONNECT.replace("Cluster(n=1).start_and_connect_sync()", "Client()")
    cells = [PRELUDE, *(connect if step == CONNECT else step for step in steps)]
    script = "\n".join(cells)
    Path(SCRIPT).write_text(script, "utf-8")
    _, execute = new_main(has_cells)
    try:
        for text in cells if has_cells else [script]:
            execute(text)
    except Exception as error:  # noqa: BLE001 - it becomes the verdict
        traceback.print_exc()
        return f"{type(error).__name__}: {error}".splitlines()[0]
    return ""
