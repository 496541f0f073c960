"""The programs for which the manual does not promise the loop's result, each with its sentence.

To see what an exclusion hides, take it out of `ON_PROCESSES`, and run some hundred seeds.
"""

from __future__ import annotations

import itertools
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from generated.vocabulary import COPIED_HOMES, FORMS, MODULE_HOMES, home_of

Reach = list[tuple[str, object]]  # the mutable objects that a task reads, after their labels
ARGUMENT_HOMES = {*FORMS, "item"}


class Sentence(NamedTuple):
    page: str  # below docs/
    words: str


ARRIVES_TWICE = Sentence("limits.md", "One object can arrive as two")
READ_ONLY = Sentence("limits.md", "global arrays are read-only")
KEEPS_ASSIGNED = Sentence("limits.md", "keep that value until you assign another object")
SENTENCES = {
    # The oracle drops these maps. Each name is a function below.
    "shares_on_threads": Sentence("threads.md", "Tasks then share your own objects"),
    "shares_one_copy": Sentence("maps_and_calls.md", "may reach later tasks of that map"),
    "meets_earlier_write": Sentence("limits.md", "change can come back"),
    "writes_into_module": Sentence("views.md", "what tasks leave in a module"),
    "has_argument_in_class": Sentence("limits.md", "stored in a class variable"),
    "has_view": Sentence("limits.md", "no longer shares its array's memory"),
    "has_global_in_class": ARRIVES_TWICE,
    "has_alias_in_closure": ARRIVES_TWICE,
    "has_alias_in_module": ARRIVES_TWICE,
    "has_matrix_data_in_module": ARRIVES_TWICE,
    # These are never written.
    "large_module_data": Sentence("views.md", "miss an edit in place"),
    "read_only_arrays": READ_ONLY,
}


class Known(NamedTuple):
    sentence: Sentence
    kind: str  # of the verdict


READ_ONLY_ERROR = "RemoteError:  ValueError: assignment destination is read-only"

# The manual allows what these programs do, but no function below foresees it. They run, and
# they pass with this first difference or error, but with no other.
KNOWN_SEEDS = {
    87: Known(KEEPS_ASSIGNED, "value global, using+cache"),
    141: Known(READ_ONLY, READ_ONLY_ERROR),
    219: Known(READ_ONLY, READ_ONLY_ERROR),
    287: Known(ARRIVES_TWICE, "split callee/item, using"),
    510: Known(ARRIVES_TWICE, "split global/partial, using+imap"),
    580: Known(ARRIVES_TWICE, "split global/method, view"),
    783: Known(ARRIVES_TWICE, "split closure/global, using"),
    892: Known(
        KEEPS_ASSIGNED,
        "RemoteError:  AttributeError: 'int' object has no attribute 'n'"
        " and no __dict__ for setting new att",
    ),
    938: Known(READ_ONLY, READ_ONLY_ERROR),
}


@dataclass
class Task:
    """What the oracle has seen of one task. Its methods return sets of ids of objects."""

    reach: Reach
    returned: object
    options: dict  # of its map
    has_kept_engines: bool
    left_behind: set[int]  # written by earlier tasks there, but as before that in the program

    def in_homes(self, *homes: str) -> set[int]:
        return {id(value) for label, value in self.reach if home_of(label) in homes}

    def labelled(self, text: str) -> set[int]:
        return {id(value) for label, value in self.reach if text in label}

    def also_without(self, text: str) -> set[int]:
        """Return the objects that one label with this text reaches, and one without it."""
        others = {id(value) for label, value in self.reach if text not in label}
        return self.labelled(text) & others

    def written(self) -> set[int]:
        return self.ending("_add") | self.ending("_set")

    def ending(self, suffix: str) -> set[int]:
        return {id(value) for label, value in self.reach if label.endswith(suffix)}

    def arrays(self) -> dict[int, np.ndarray]:
        return {id(value): value for _, value in self.reach if type(value) is np.ndarray}


def shares_on_threads(task: Task) -> bool:
    """A task writes, or returns a value through the cache, which copies only its hits."""
    return bool(task.written() or (task.options.get("cache") and task.returned is not None))


def shares_one_copy(task: Task) -> bool:
    """A task adds to its data or returns it, although the map lets tasks share that data."""
    is_shared = task.options.get("copy") is False or "chunksize" in task.options
    return is_shared and bool(task.ending("_add") or task.returned is not None)


def meets_earlier_write(task: Task) -> bool:
    """Kept engines have a task's change of an object, which looks unchanged in the program."""
    shared = {id(value) for label, value in task.reach if home_of(label) not in COPIED_HOMES}
    return task.has_kept_engines and bool((shared - task.ending("_set")) & task.left_behind)


def writes_into_module(task: Task) -> bool:
    """A task on kept engines changes an object of a module."""
    return task.has_kept_engines and bool(task.in_homes(*MODULE_HOMES) & task.written())


def has_argument_in_class(task: Task) -> bool:
    """An argument is also in a class variable."""
    return bool(task.in_homes("class") & task.in_homes(*ARGUMENT_HOMES))


def has_view(task: Task) -> bool:
    """Two arrays share memory."""
    pairs = itertools.combinations(task.arrays().values(), 2)
    return any(np.shares_memory(one, other) for one, other in pairs)


def has_global_in_class(task: Task) -> bool:
    """A global is also inside the value of a class variable.

    A class variable that is itself a global keeps its identity on new workers, unless the task
    also reads an instance of that class.
    """
    in_class = [(label, value) for label, value in task.reach if home_of(label) == "class"]
    has_instance = any(type(value).__name__ == "Model" for _, value in task.reach)
    if not task.has_kept_engines and not has_instance:
        in_globals = task.in_homes("global")
        linked = tuple(
            label
            for label, value in in_class
            if label.isidentifier() and id(value) in in_globals
        )
        in_class = [(label, value) for label, value in in_class if not label.startswith(linked)]
    return any(id(value) in task.in_homes("global", "callee") for _, value in in_class)


def has_alias_in_closure(task: Task) -> bool:
    """An object in a closure or a default is also reached in another way."""
    if task.also_without("()"):  # the function that holds it is itself inside data
        return True
    enclosed = task.in_homes("closure", "default", "callee") | task.labelled("()")
    copied, in_globals = task.in_homes(*COPIED_HOMES), task.in_homes("global")
    if task.has_kept_engines:
        return bool(enclosed & copied & task.arrays().keys())
    if task.in_homes("callee") & task.in_homes(*ARGUMENT_HOMES):
        return True
    return bool(in_globals & copied and in_globals & enclosed)


def has_alias_in_module(task: Task) -> bool:
    """An object is in a module, and also outside that module."""
    in_lab, in_other = task.in_homes("module"), task.in_homes("other")
    outside = task.in_homes("imported", "global", "class", "callee", *ARGUMENT_HOMES)
    return bool(in_lab & in_other or (in_lab | in_other) & outside)


def has_matrix_data_in_module(task: Task) -> bool:
    """A module holds a sparse matrix, and elsewhere its `data`."""
    return bool(task.also_without(".data") & task.in_homes("module"))


ON_THREADS = [shares_on_threads]
ON_PROCESSES = [
    shares_one_copy,
    meets_earlier_write,
    writes_into_module,
    has_argument_in_class,
    has_view,
    has_global_in_class,
    has_alias_in_closure,
    has_alias_in_module,
    has_matrix_data_in_module,
]


def exclusion_of(task: Task) -> str | None:
    """Return the name of the first exclusion that applies to a task."""
    rules = ON_THREADS if task.options.get("context") == "threads" else ON_PROCESSES
    return next((rule.__name__ for rule in rules if rule(task)), None)
