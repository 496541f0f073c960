"""Draw the plan of a project and of its edits from a seed.

The defaults of the classes are the plainest choices, which `simplifying` tries.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field, replace

from generated.edits.templates import (
    EDITS,
    FORMS,
    FUNCTOOLS,
    HELD,
    HOMES,
    ITEMS,
    LAZY,
    MEMOS,
    SET,
    SOURCES,
    SPELLINGS,
    STYLES,
)

OWN_GENERATOR = "parallelz.rng().random()"
GLOBAL_GENERATORS = ["np.random.rand()", "random.random()"]  # threads would share them


@dataclass
class Link:
    kind: str
    home: str
    style: str = "import"  # in which the next file imports it


@dataclass
class Term:
    source: str
    links: list[Link]  # from the source to the task
    spelling: str = "whole"  # of the path, if the source is a file
    is_for_some: bool = False  # only some items use it

    @property
    def is_in_files(self) -> bool:
        return bool(SOURCES[self.source].ending)

    @property
    def kinds(self) -> set[str]:
        return {link.kind for link in self.links}


@dataclass
class Map:
    terms: list[str]
    numbers: list[int]  # one for each item
    items: str = "numbers"
    form: str = "function"
    home: str = "script"
    result: str = "found"
    draw: str = ""  # the expression of a random number
    output: str = ""  # the folder into which each task writes a file
    is_lazy: bool = False  # it uses `imap`
    is_tested: bool = False  # the script first calls the function itself


@dataclass
class Edit:
    """The `kind` decides which of the next five fields matter."""

    kind: str
    terms: list[str]
    map: str
    home: str
    number: int
    context: str | None
    trouble_at: int  # the number of the task that ends the run, from 1
    restarts: bool  # the notebook
    trouble: str = ""  # "error", "ctrl-c" or "kill"
    runs_all: bool = True  # a notebook runs all cells, even if those of the maps would do


@dataclass
class Project:
    terms: dict[str, Term] = field(default_factory=dict)
    maps: dict[str, Map] = field(default_factory=dict)
    edits: list[Edit] = field(default_factory=list)  # the first one changes nothing
    is_late: bool = False  # the script imports `config`, and only tasks import `model`
    is_notebook: bool = False
    in_package: bool = False
    in_main: bool = False  # the code of the script is inside a function
    provider: str = "map"  # of the workers: the "map" itself, "using" or a "cluster"
    context: str | None = None
    cache: bool | str = True
    n: int = 1


class Dice(random.Random):
    def chance(self, probability: float) -> bool:
        return self.random() < probability

    def sometimes(self, options: list[str], probability: float) -> str:
        """Return one of the options, or else an empty string."""
        option = self.choice(options)
        return option if self.chance(probability) else ""


def project_of(seed: int, is_late: bool = False) -> Project:
    dice = Dice(seed)
    homes = [*dice.sample(HOMES[:3], dice.choice([1, 2, 3])), "script"]
    project = Project(
        is_late=is_late,
        is_notebook=dice.chance(0.2),
        in_package=dice.chance(0.2),
        in_main=dice.chance(0.25),
        n=dice.choice([1, 1, 2]),
    )
    if project.is_notebook:  # it does not fork
        contexts, providers = ["spawn", "threads"], ["map", "cluster", "cluster"]
    else:
        contexts, providers = [None] * 15 + ["threads"] * 4 + ["spawn"], ["map"] * 7 + ["using"]
    project.context = dice.choice(contexts)
    project.cache = dice.choice([True, True, "results"])
    project.provider = dice.choice(providers)

    for number in range(dice.choice([5, 6, 8])):
        project.terms[f"t{number}"] = _draw_term(dice, project, homes)
    for number in range(dice.choice([2, 2, 3])):
        project.maps[f"m{number}"] = _draw_map(dice, project, homes)

    if any(each.draw in GLOBAL_GENERATORS for each in project.maps.values()):
        contexts = [context for context in contexts if context != "threads"]
    kinds = dice.choices([*EDITS], EDITS.values(), k=dice.choice([3, 4, 5]))
    for kind in ["nothing", *kinds]:
        project.edits.append(_draw_edit(dice, project, kind, homes, contexts))
    if project.is_notebook or project.edits[-1].trouble:  # see what the next day finds
        project.edits.append(replace(project.edits[0], trouble="", restarts=True))
    return project


def _draw_term(dice: Dice, project: Project, homes: list[str]) -> Term:
    sources = [name for name in SOURCES if not (project.is_notebook and name == "argparse")]
    (source,) = dice.choices(sources, [SOURCES[name].weight for name in sources])
    weights = [2, 0.5, 4, 2, 2] if SOURCES[source].ending else [5, 2, 3, 1, 1]
    groups = dice.choices([HELD, SET, LAZY, FUNCTOOLS, MEMOS], weights, k=3)
    places = dice.choices(homes, k=dice.choice([0, 1, 1, 2, 2, 2, 3, 3]))
    links = [
        Link(dice.choice([*group]), home, dice.choice(STYLES))
        for group, home in zip(groups, sorted(places, key=HOMES.index), strict=False)
    ]
    if project.is_late:
        links = [
            Link(dice.choice([*HELD, *SET]), "config"),
            Link(dice.choice([*LAZY]), "model", "late"),
        ]
    return Term(source, links, dice.choice([*SPELLINGS]), is_for_some=dice.chance(0.2))


def _draw_map(dice: Dice, project: Project, homes: list[str]) -> Map:
    draws = [OWN_GENERATOR, *([] if project.context == "threads" else GLOBAL_GENERATORS)]
    return Map(
        terms=dice.sample([*project.terms], dice.choice([2, 3, 4])),
        items=dice.choice([*ITEMS]),
        form=dice.choice([*FORMS]),
        home=dice.choice(["script"] if project.is_late else [homes[0], "script"]),
        result=dice.choice(["found", "found", "Result(found)", "pd.Series(found)"]),
        draw=dice.sometimes(draws, 0.3),
        output=dice.sometimes(["out", "out", "data"], 0.25),
        is_lazy=dice.chance(0.15),
        is_tested=dice.chance(0.15),
        numbers=dice.choices(range(10, 18), k=dice.choice([4, 5, 6])),
    )


def _draw_edit(
    dice: Dice, project: Project, kind: str, homes: list[str], contexts: list[str | None]
) -> Edit:
    used_terms = [name for each in project.maps.values() for name in each.terms]
    troubles = ["error", "ctrl-c"] if project.is_notebook else ["error", "ctrl-c", "kill"]
    return Edit(
        kind=kind,
        trouble=dice.sometimes(troubles, 0.15),
        terms=dice.sample(used_terms, dice.choice([1, 1, 2, 3])),
        map=dice.choice([*project.maps]),
        home=dice.choice(homes),
        number=dice.randrange(1, 9),
        context=dice.choice([*dict.fromkeys(contexts)]),
        trouble_at=dice.choice([2, 3, 4, 7]),
        restarts=dice.chance(0.2),
        runs_all=dice.chance(0.5),
    )
