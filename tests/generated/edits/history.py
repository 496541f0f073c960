"""Apply the edits of a project, and give its files and its environment at each step."""

from __future__ import annotations

import contextlib
import copy
import difflib
import functools
import io
import pickle
import sqlite3
from collections.abc import Iterator
from typing import NamedTuple

import numpy as np
import pandas as pd

from generated.edits.projects import Edit, Project
from generated.edits.templates import HELD, ITEMS_IN_FILES, SET, SOURCES, fill
from generated.edits.writing import Code, State, code_of, module_of
from generated.processes import SCRIPT

TEXTS = {".json": '{"rate": $v}', ".yaml": "rate: $v\n", ".csv": "rate\n$v\n"}
IN_ENVIRONMENT = ("environ", "getenv", "variables in a tuple", "computed variable")


class Step(NamedTuple):
    edit: Edit
    state: State  # after the edit
    files: dict[str, bytes]
    variables: dict[str, str | None]  # of the environment; None is unset
    argv: list[str]
    modules: list[str]
    cells: list[str]  # of the script
    short_run: list[str] | None  # the cells of the maps, if an open notebook runs only those


def steps_of(project: Project) -> list[Step]:
    state = State(
        values=dict.fromkeys(project.terms, 1),
        earlier_values=dict.fromkeys(project.terms, 1),
        numbers={name: [*each.numbers] for name, each in project.maps.items()},
        n=project.n,
        context=project.context,
    )
    steps = []
    for number, edit in enumerate(project.edits):
        state = copy.deepcopy(state)
        _edit_inputs(state, edit)
        _edit_setting(project, state, edit, number)
        steps.append(_step_of(project, state, edit))
    return steps


def _edit_inputs(state: State, edit: Edit) -> None:
    """Apply an edit of values, items or the seed. It may name what shrinking has removed."""
    numbers = state.numbers.get(edit.map, [0])
    match edit.kind:
        case "value" | "value, with the old time":
            state.earlier_values = dict(state.values)
            for name in state.values.keys() & edit.terms:
                state.values[name] = (state.values[name] + edit.number - 1) % 9 + 1
        case "undo":
            state.values, state.earlier_values = state.earlier_values, state.values
        case "order":
            numbers.reverse()
        case "more items":
            numbers.append(10 + edit.number)
        case "other item":
            numbers[-1] = 10 + edit.number
        case "seed":
            state.seed += 1


def _edit_setting(project: Project, state: State, edit: Edit, number: int) -> None:
    """Apply an edit that changes no result."""
    match edit.kind:
        case "unrelated function":
            state.extras[edit.home].append(f"def plot{number}(results): return len(results)")
        case "comment":
            state.remarks[edit.home] += 1
        case "docstring":
            state.has_docstrings = True
        case "move" if not project.is_notebook:
            state.moves += 1
        case "workers":
            state.n = 2 if state.n == 1 else 1
        case "context":
            state.context = edit.context


def _step_of(project: Project, state: State, edit: Edit) -> Step:
    code = code_of(project, state)
    variables, argv = {}, [SCRIPT]
    for name, term in project.terms.items():
        value = state.values[name]
        if term.source == "argparse":
            argv.append(f"--{name}={value}")
        elif term.source in IN_ENVIRONMENT:
            is_unset = value == 1 and term.source != "environ"
            variables[name.upper()] = None if is_unset else str(value)
    return Step(
        edit=edit,
        state=state,
        files=dict([*_code_files(project, state, code), *_data_files(project, state)]),
        variables=variables,
        argv=argv,
        modules=[module_of(project, home) for home in code.cells if home != "script"],
        cells=code.cells["script"],
        short_run=None if edit.runs_all or _needs_all_cells(project, edit) else code.runs,
    )


def _needs_all_cells(project: Project, edit: Edit) -> bool:
    if edit.kind.startswith("value"):  # unless the tasks themselves read the new values
        terms = [project.terms[name] for name in edit.terms if name in project.terms]
        return any(not term.is_in_files or term.kinds & {*HELD, *SET} for term in terms)
    return edit.kind not in ("nothing", "order", "more items", "other item", "seed")


def _code_files(project: Project, state: State, code: Code) -> Iterator[tuple[str, bytes]]:
    for home, cells in code.cells.items():
        text = "# a remark\n" * state.remarks[home] + "\n".join(cells) + "\n"
        yield module_of(project, home).replace(".", "/") + ".py", text.encode()
    if project.in_package:
        yield "lab/__init__.py", b""


def _data_files(project: Project, state: State) -> Iterator[tuple[str, bytes]]:
    for name, term in project.terms.items():
        ending = SOURCES[term.source].ending
        folder = "" if term.spelling == "here" else "data/"
        for parity, value in enumerate([state.values[name], 2]):  # no edit changes the second
            stem = f"{folder}{name}_{parity}"
            is_missing = ending == ".opt" and value == 1
            if ending == "/":
                yield from ((f"{stem}/{number}.txt", b"1\n") for number in range(value))
            elif ending and not is_missing:
                yield stem + ending, _content_of(ending, value)
    for name, each in project.maps.items():
        if each.items in ITEMS_IN_FILES:
            for index, number in enumerate(state.numbers[name]):
                yield f"data/{name}_{index:02}.txt", b"%d\n" % number


@functools.cache
def _content_of(ending: str, value: int) -> bytes:
    match ending:
        case ".npy":
            np.save(file := io.BytesIO(), np.full(3, float(value)))
            return file.getvalue()
        case ".parquet":
            return pd.DataFrame({"rate": [value]}).to_parquet()
        case ".db":
            with contextlib.closing(sqlite3.connect(":memory:")) as database:
                database.execute(f"create table t as select {value} as rate")
                return database.serialize()
        case ".pkl":
            return pickle.dumps(value)
    return fill(TEXTS.get(ending, "$v\n"), v=value).encode()


def print_project(project: Project) -> None:
    """Print the code of the first step, and the differences of each later one."""
    before: dict[str, bytes] = {}
    for number, step in enumerate(steps_of(project)):
        if not project.is_notebook:
            where = "a script"
        elif step.edit.restarts or not number:
            where = "a new notebook"
        else:
            where = "the cells of the maps" if step.short_run else "all cells"
        trouble = step.edit.trouble and f"; {step.edit.trouble}"
        title = f"== step {number}: {step.edit.kind}; {where}"
        print(title, trouble, *step.argv[1:], step.variables or "")

        names = sorted(before.keys() | step.files.keys())
        changed = [name for name in names if before.get(name) != step.files.get(name)]
        for name in filter(is_code, changed):
            lines = step.files.get(name, b"").decode().splitlines()
            if number:
                difference = difflib.ndiff(before.get(name, b"").decode().splitlines(), lines)
                lines = [line for line in difference if line[0] in "+-"]
            print(f"-- {name}", *lines, sep="\n")
        print("-- data:", *[name for name in changed if not is_code(name)][:12])
        before = step.files


def is_code(name: str) -> bool:
    return name.endswith(".py")
