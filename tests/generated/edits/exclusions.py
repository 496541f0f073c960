"""The wrong values that the manual allows after an edit, each with its sentence.

Such projects run all the same, and their other terms must be right. To see what an exclusion
hides, take it out of `RULES`, and run some hundred seeds.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from generated.edits.history import Step, is_code
from generated.edits.projects import Project, Term
from generated.edits.templates import FUNCTOOLS, ITEMS_IN_FILES, MEMOS
from generated.exclusions import Sentence


class Difference(NamedTuple):
    """A result in which the value of one term is not that of the loop."""

    project: Project
    map_name: str
    term_name: str
    is_hit: bool
    steps: list[Step]  # up to the one that shows it
    first_step: int  # of its process

    @property
    def term(self) -> Term:
        return self.project.terms[self.term_name]

    def has_changed_since(self, number: int) -> bool:
        return len({step.state.values[self.term_name] for step in self.steps[number:]}) > 1

    def may_be_old(self) -> bool:
        """Return whether the cache or this process can have an earlier value of the term."""
        return self.has_changed_since(0 if self.is_hit else self.first_step)


def uses_linecache(found: Difference) -> bool:
    return found.term.source == "linecache"


def c_library_reads_unnamed_file(found: Difference) -> bool:
    return found.term.source == "C library" and found.term.spelling == "here"


def c_library_shares_folder(found: Difference) -> bool:
    """The code names only the folder, in which the task also reads or writes with Python."""
    if found.term.source != "C library" or found.term.spelling in ("here", "whole"):
        return False
    plan = found.project.maps[found.map_name]
    reads_there = any(
        term.is_in_files and term.source != "C library" and term.spelling != "here"
        for term in map(found.project.terms.get, plan.terms)
    )
    return reads_there or plan.items in ITEMS_IN_FILES or plan.output == "data"


def c_library_reads_file_with_old_time(found: Difference) -> bool:
    has_old_time = any(
        step.edit.kind == "value, with the old time" and found.term_name in step.edit.terms
        for step in found.steps
    )
    return found.term.source == "C library" and found.term.spelling != "whole" and has_old_time


def late_method_keeps_computed_file(found: Difference) -> bool:
    has_computed_name = found.term.is_in_files and found.term.spelling != "whole"
    return has_computed_name and any(
        link.kind in ("cached method", "cached_property", "cached_property in a dict")
        and link.home != "script"
        and _is_imported_late(link.home, found.steps[-1])
        for link in found.term.links
    )


def memo_has_read_in_thread(found: Difference) -> bool:
    kinds = [link.kind for link in found.term.links]
    around_thread = kinds[kinds.index("thread") :] if "thread" in kinds else []
    is_kept = not FUNCTOOLS.keys().isdisjoint(around_thread)
    return is_kept and found.term.is_in_files and found.has_changed_since(found.first_step)


def enum_has_old_variable(found: Difference) -> bool:
    """Only a notebook's engines outlast a change of the environment."""
    is_in_enum = any(k.kind == "enum" and k.home != "script" for k in found.term.links)
    return (
        found.project.is_notebook and found.term.source in ("environ", "getenv") and is_in_enum
    )


def keeps_data_until_restart(found: Difference) -> bool:
    """A file has changed while the engines ran, and they do not clear what keeps its data."""
    is_kept = bool(found.term.kinds & {*MEMOS, "cached_property in a dict"})
    return is_kept and found.term.is_in_files and found.has_changed_since(found.first_step)


def late_module_hides_code(found: Difference) -> bool:
    """Only a registry or `__subclasses__()` finds the code that reads another module."""
    links = found.term.links
    return any(
        link.kind in ("registry", "subclasses")
        and link.home not in ("script", links[0].home)
        and _is_imported_late(link.home, found.steps[-1])
        for link in links
    )


def _is_imported_late(home: str, step: Step) -> bool:
    code = "".join(text.decode() for name, text in step.files.items() if is_code(name))
    outside_getters = re.sub(r"def get_\w+\(k\):\n.*", "", code)
    return not re.search(rf"\bimport {home}\b|\b{home} import\b", outside_getters)


RULES = {
    uses_linecache: Sentence("limits.md", "Your code uses the file only through `linecache`"),
    c_library_reads_unnamed_file: Sentence(
        "limits.md",
        "C library finds a changed file by itself, and no string in your code or arguments "
        "names it",
    ),
    c_library_shares_folder: Sentence(
        "limits.md",
        "A C library reads a changed file in a folder that you name, and the task also writes "
        "into that folder, or reads there with Python",
    ),
    c_library_reads_file_with_old_time: Sentence(
        "limits.md", "the file changes but keeps its size and modification time"
    ),
    late_method_keeps_computed_file: Sentence(
        "limits.md", "keeps a file's data in a `cached_property` or a cached method"
    ),
    memo_has_read_in_thread: Sentence(
        "limits.md", "A memoized function reads a file in a thread of its own"
    ),
    enum_has_old_variable: Sentence(
        "limits.md",
        "while engines run, and one of your modules has put its value into an `Enum`",
    ),
    keeps_data_until_restart: Sentence(
        "limits.md", "Running engines keep a file's data in a global dict or another memo"
    ),
    late_module_hides_code: Sentence(
        "limits.md", "in code that only a registry or `__subclasses__()` finds"
    ),
}


def exclusion_of(found: Difference) -> str | None:
    """Return the name of the first exclusion that applies. None does without an edit."""
    if not found.may_be_old():
        return None
    return next((rule.__name__ for rule in RULES if rule(found)), None)


def lacks_called_vectorize(output: str) -> bool:
    """The one error that the manual allows; `output` is that of a map which has failed."""
    return bool(re.search(r"did not send its .* cannot be pickled .* \(vectorized\)", output))


ERROR_RULES = {
    lacks_called_vectorize: Sentence(
        "limits.md", "with `otypes` cannot be pickled once you have called it"
    ),
}
