"""The oracle: run a program with a plain loop in place of parallelz.

Each task begins with the values of the program, and its result is a copy. A step is dropped if
it raises an error here, or if it is a map whose result the manual leaves open.
"""

from __future__ import annotations

import contextlib
import copy
import sys
import types
from collections.abc import Callable, Iterable, Iterator

import numpy as np

from generated.exclusions import Reach, Task, exclusion_of
from generated.vocabulary import COPIED_HOMES, PRELUDE, home_of, slot_of


class Excluded(Exception):
    """The manual does not promise the loop's result for this map."""


class Loop:
    """Stands for the module `parallelz`, and for its cluster, client and view."""

    def __init__(self, variables: dict) -> None:
        self.variables = variables
        self.parts, self.look = variables["parts"], variables["look"]
        self.has_kept_engines = False
        # Shared objects that tasks on kept engines have written, and their summaries before.
        self.written: list[tuple[object, dict]] = []

    def Cluster(self, n: int) -> Loop:
        return self

    def start_and_connect_sync(self) -> Loop:
        return self

    def load_balanced_view(self) -> Loop:
        return self

    @contextlib.contextmanager
    def using(self, client: Loop) -> Iterator[None]:
        self.has_kept_engines = True
        try:
            yield
        finally:
            self.has_kept_engines = False

    def map_sync(self, function: Callable, xs: list, items: Iterable, **options) -> list:
        """Run the map of a view, whose arrays arrive read-only."""
        with self.using(self):
            results = self.map(function, xs, items, **options)
        for _, part in self.parts("", [returned for _, returned in results]):
            if type(part) is np.ndarray:
                part.flags.writeable = False
        return results

    def map(
        self, function: Callable, xs: list, items: Iterable | None = None, **options
    ) -> list:
        if items is None:  # the map of `finale`, whose tasks share the program's objects
            return [function(x) for x in xs]
        items = list(items)
        reaches = [self._reach_of(function, item) for item in items]
        is_copied = options.get("context") != "threads"
        results = [
            self._call(function, x, item, reach, is_copied)
            for x, item, reach in zip(xs, items, reaches, strict=True)
        ]
        left_behind = {id(value) for value, old in self.written if self._summary(value) == old}
        for reach, (_, returned) in zip(reaches, results, strict=True):
            task = Task(reach, returned, options, self.has_kept_engines, left_behind)
            if name := exclusion_of(task):
                raise Excluded(name)
        if self.has_kept_engines:
            self.written += [
                (value, self._summary(value))
                for reach in reaches
                for label, value in reach
                if label.endswith("_set") and home_of(label) not in COPIED_HOMES
            ]
        return results

    imap = map

    def _summary(self, value: object) -> dict:
        return self.look(value=value)[0]

    def _reach_of(self, function: Callable, item: object) -> Reach:
        """Return the mutable objects that a task reads, from a call that changes nothing."""
        found = []

        def record(**values: object) -> None:
            for label, value in values.items():
                found.extend(self.parts(label, value))

        self.variables["look"] = record
        try:
            function(0, item)
        finally:
            self.variables["look"] = self.look
            _forget_late()
        return [(label, value) for label, value in found if self.variables["is_data"](value)]

    def _call(
        self, function: Callable, x: int, item: object, reach: Reach, is_copied: bool
    ) -> tuple:
        """Run one task, and undo its writes."""
        written = [value for label, value in reach if label.endswith(("_add", "_set"))]
        numbers = [eval(f"value{slot_of(value)}", {"value": value}) for value in written]
        variables = dict(self.variables)
        try:
            seen, returned = function(x, item)
            if any(type(part) is types.FunctionType for _, part in self.parts("", returned)):
                raise TypeError("the oracle cannot copy a closure")
            return seen, copy.deepcopy(returned) if is_copied else returned
        finally:
            _forget_late()
            self.variables.update(variables)
            for value, number in zip(written, numbers, strict=True):
                exec(f"value{slot_of(value)} = number", {"value": value, "number": number})


def _forget_late() -> None:
    """Make the next task read the file again, as parallelz does in each cell of a notebook."""
    sys.modules.pop("late", None)


def run_as_loop(
    steps_for: Callable[[dict, list[str]], Iterable[str]],
    variables: dict,
    execute: Callable[[str], None],
) -> list[str]:
    """Run the prelude and some steps, and return the steps that were not dropped.

    `steps_for` gets the program's variables, and the growing list of accepted steps.
    """
    execute(PRELUDE)
    variables["parallelz"] = Loop(variables)
    done: list[str] = []
    for step in steps_for(variables, done):
        with contextlib.suppress(Exception):
            execute(step)
            done.append(step)
    return done
