"""Write the code of a project, as its edits so far have left it."""

from __future__ import annotations

import re
import textwrap
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import NamedTuple

from generated.edits.projects import Map, Project, Term
from generated.edits.templates import (
    FORMS,
    HEADER,
    HOMES,
    ITEMS,
    ITEMS_IN_FILES,
    LINKS,
    SOURCES,
    SPELLINGS,
    fill,
)


@dataclass
class State:
    """Everything that edits change."""

    values: dict[str, int]  # of the terms
    earlier_values: dict[str, int]  # what "undo" brings back
    numbers: dict[str, list[int]]  # of the items of each map
    n: int
    context: str | None
    seed: int = 1
    extras: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))  # by home
    remarks: Counter[str] = field(default_factory=Counter)  # by home
    has_docstrings: bool = False
    moves: int = 0  # of the project's folder


class Code(NamedTuple):
    cells: dict[str, list[str]]  # by home, with the script first
    runs: list[str]  # the cells that run the maps


class Use(NamedTuple):
    """An expression that gives the value of a term, or the function of a map."""

    text: str
    name: str = ""  # what it needs from its home
    home: str | None = None  # None for a source, which each file can spell
    style: str = "import"


def code_of(project: Project, state: State) -> Code:
    writer = Writer(project, state)
    uses = {name: writer.add_term(name, term) for name, term in project.terms.items()}
    runs = writer.with_workers(
        [writer.add_map(name, each, uses) for name, each in project.maps.items()]
    )
    modules = {
        home: [*cells, *state.extras[home]]
        for home, cells in writer.cells.items()
        if cells or home == "script"
    }
    script = modules.pop("script")
    needs_globals = re.search(r"global |@limit", "".join(script))
    if project.in_main and not project.is_notebook and not needs_globals:
        script = _inside_main(script + runs)
    else:
        script += runs
    homes = {"script": script, **modules}
    return Code(
        {home: [_header(project, home, cells), *cells] for home, cells in homes.items()}, runs
    )


class Writer:
    """Collects the definitions and imports of each file."""

    def __init__(self, project: Project, state: State) -> None:
        self.project, self.state = project, state
        self.cells: dict[str, list[str]] = {home: [] for home in HOMES}
        self.has_block = project.provider != "map" and state.context != "threads"  # of `using`
        if project.is_late:
            self._add("script", self._import_of("config"))

    def add_term(self, name: str, term: Term) -> Use:
        """Define the links of a term, and return the use of the last one."""
        source = SOURCES[term.source]
        path = fill(SPELLINGS[term.spelling], x=source.ending.strip("/"))
        use = Use(
            fill(source.expression, p=path, t=name, T=name.upper(), v=self.state.values[name])
        )
        for letter, link in zip("abc", term.links, strict=False):
            template = LINKS[link.kind]
            inner = self._reach(use, "script" if template.assignment else link.home)
            words = {"n": name + letter, "e": fill(inner, k=0), "E": fill(inner, k="k")}
            self._add(link.home, fill(template.definition, **words))
            if "$m" in template.assignment:
                words["m"] = self._reach(Use("$n", home=link.home), "script")
            if template.assignment:
                self._add("script", fill(template.assignment, **words))
            use = Use(template.use, name + letter, link.home, link.style)
        return use

    def add_map(self, name: str, plan: Map, uses: dict[str, Use]) -> str:
        """Define the function of a map, and return the cell that runs the map."""
        homes = [plan.home, *(uses[term].home or plan.home for term in plan.terms)]
        home = max(homes, key=HOMES.index)
        form = FORMS[plan.form]
        body = _indented(self._body(name, plan, uses, home))
        self._add(home, fill(form.definition, n=name, b=body))
        function = self._reach(Use(form.use, name, home), "script")

        items = fill(ITEMS[plan.items].definition, n=name, x=self.state.numbers[name])
        lines = [f"items = {items}"]
        if plan.is_tested and not plan.draw and not plan.output:
            lines.append(f"({function})(items[0])  # a test")
        arguments = f"{function}, items, {self._options(plan)}"
        call = (
            f"list(parallelz.imap({arguments}))"
            if plan.is_lazy
            else f"parallelz.map({arguments})"
        )
        return "\n".join([*lines, f"with probe.report('{name}') as show:", f"    show({call})"])

    def with_workers(self, runs: list[str]) -> list[str]:
        if not self.has_block:
            return runs
        if self.project.provider == "cluster":
            start = "if 'rc' not in dir(): rc = parallelz.Cluster(n=1).start_and_connect_sync()"
            return [f"{start}\nwith parallelz.using(rc):\n{_indented(runs)}"]
        return [f"with parallelz.using(n={self.state.n}):\n{_indented(runs)}"]

    def _body(self, name: str, plan: Map, uses: dict[str, Use], home: str) -> list[str]:
        lines = ['"""Fit one item."""'] if self.state.has_docstrings else []
        lines += [f"x = {ITEMS[plan.items].use}", "k = x % 2", "found = {'x': x}"]
        for term in plan.terms:
            condition = "if x > 12: " if self.project.terms[term].is_for_some else ""
            value = fill(self._reach(uses[term], home), k="k")
            lines.append(f"{condition}found['{term}'] = float({value})")
        if plan.output:
            path = f"f'{plan.output}/{name}_{{x}}.out'"
            lines += [f"Path({path}).write_text(str(found))", f"found['out'] = {path}"]
        if plan.draw:
            lines.append(f"found['draw'] = {plan.draw}")
        if plan.items in ITEMS_IN_FILES:
            lines.append("found['item'] = str(item)")
        return [*lines, "found['time'] = probe.tick()", f"return {plan.result}"]

    def _options(self, plan: Map) -> str:
        options = [f"cache={self.project.cache!r}", "progress=False"]
        if plan.draw:
            options.append(f"seed={self.state.seed}")
        if not self.has_block:
            options.append(f"n={self.state.n}")
            if self.state.context:
                options.append(f"context={self.state.context!r}")
        return ", ".join(options)

    def _reach(self, use: Use, user: str) -> str:
        """Return a use as the file `user` spells it, and add the import that it needs there."""
        text, name, home, style = use
        if home in (user, None):
            return fill(text, n=name)
        if style == "late":
            value = fill(text, n=f"{home}.{name}", k="k")
            self._add(
                user, f"def get_{name}(k):\n    {self._import_of(home)}\n    return {value}"
            )
            return f"get_{name}($k)"
        if style == "import":
            line, name = self._import_of(home), f"{home}.{name}"
        else:
            imported = "*" if style == "star" else name
            line = f"from {module_of(self.project, home)} import {imported}"
        self.cells[user] = [line, *(cell for cell in self.cells[user] if cell != line)]
        return fill(text, n=name)

    def _import_of(self, home: str) -> str:
        return f"from lab import {home}" if self.project.in_package else f"import {home}"

    def _add(self, home: str, cell: str) -> None:
        if cell not in self.cells[home]:
            self.cells[home].append(cell)


def module_of(project: Project, home: str) -> str:
    return f"lab.{home}" if project.in_package and home != "script" else home


def _indented(cells: list[str]) -> str:
    return textwrap.indent("\n".join(cells), "    ")


def _inside_main(cells: list[str]) -> list[str]:
    stars = [cell for cell in cells if cell.endswith("import *")]  # a function may have none
    body = _indented([cell for cell in cells if cell not in stars])
    return [*stars, f"def main():\n{body}\nif __name__ == '__main__':\n    main()"]


def _header(project: Project, home: str, cells: list[str]) -> str:
    """Return the imports of libraries and the common definitions that some cells need."""
    lines: list[str] = []
    for word, line in HEADER.items():
        if re.search(rf"(?<![\w.'])(?<!class ){word}\b", "\n".join(cells + lines)):
            lines.insert(0, line)
    path = "os.path.abspath(__file__)"
    if home == "script" and project.is_notebook:
        path = "os.path.abspath('notebook')"
    elif home != "script" and project.in_package:
        path = f"os.path.dirname({path})"
    return fill("\n".join(lines), r=path)
