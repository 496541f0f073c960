"""Remove the edits, maps, terms and options of a project that its failure does not need."""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Callable, Iterator

from generated.edits.judging import Finding, OracleError
from generated.edits.projects import Edit, Map, Project, Term
from generated.shrinking import delete_steps

Change = tuple[object, str, object]  # a part of a project, one of its fields, and a new value


class Simplifier:
    """Holds the simplest project so far that fails in the same way, and its finding."""

    def __init__(
        self, project: Project, finding: Finding, judge: Callable[[Project], list[Finding]]
    ) -> None:
        self.project, self.finding = copy.deepcopy(project), finding
        self._judge = judge

    def simplify(self) -> None:
        project, name = self.project, self.finding.map_name
        del project.edits[self.finding.verdict.step_count :]
        self._try((project, "maps", {name: project.maps[name]}))
        plan, kind = project.maps[name], self.finding.verdict.kind
        if kind in plan.terms:
            self._try(*_only_terms(project, plan, [kind]))
        self._try(*_only_terms(project, plan, plan.terms))
        for term in plan.terms:
            self._try(
                *_only_terms(project, plan, [each for each in plan.terms if each != term])
            )
        delete_steps(project.edits, self._try_edits)
        for change in _changes(project):
            self._try(change)

    def _try_edits(self, edits: list[Edit]) -> list[Edit] | None:
        return edits if self._try((self.project, "edits", edits)) else None

    def _try(self, *changes: Change) -> bool:
        """Make some changes, and keep them if the project still fails in the same way."""
        before = [(part, field, getattr(part, field)) for part, field, _ in changes]
        if before == list(changes):
            return True
        for change in changes:
            setattr(*change)
        try:
            findings = self._judge(self.project)
        except OracleError:  # the changes have made the project invalid
            findings = []
        for finding in findings:
            if finding.verdict.is_like(self.finding.verdict):
                self.finding = finding
                return True
        for change in before:
            setattr(*change)
        return False


def _only_terms(project: Project, plan: Map, names: list[str]) -> Iterator[Change]:
    """Yield changes that leave a map these terms, and remove those that no map then uses."""
    others = [name for each in project.maps.values() if each is not plan for name in each.terms]
    used = {name: term for name, term in project.terms.items() if name in names + others}
    yield project, "terms", used
    yield plan, "terms", names


def _changes(project: Project) -> Iterator[Change]:
    """Yield changes that make a project plainer. Each builds on those that were kept."""
    for part in [project, *project.edits, *project.maps.values()]:
        yield from _defaults(part)
    for term in project.terms.values():
        yield from _changes_of_term(term)


def _changes_of_term(term: Term) -> Iterator[Change]:
    for link in term.links[::-1]:
        yield term, "links", [each for each in term.links if each is not link]
    yield term, "source", "literal"
    if term.is_in_files:
        yield term, "source", "text"
    yield from _defaults(term)
    for link in term.links[::-1]:
        yield from _defaults(link)
    for link in term.links[::-1]:
        yield link, "home", "script"
        if link.home != "script":  # no module can import an earlier link from the script
            break


def _defaults(part: object) -> Iterator[Change]:
    for field in dataclasses.fields(part):
        if field.default is not dataclasses.MISSING:
            yield part, field.name, field.default
