"""Write the expressions of values, and the steps that assign or edit them."""

from __future__ import annotations

import contextlib

import numpy as np

from generated.theme import Theme
from generated.vocabulary import NESTS, slot_of

ASSIGNMENTS = {"peek()": "put({})", "default()": "def default(v={}): return v"}


class ValueWriter:
    """Looks at the `variables` of the running program, so that it can reuse their values."""

    def __init__(self, theme: Theme, variables: dict) -> None:
        self.theme, self.dice, self.variables = theme, theme.dice, variables

    def parts_of(self, expression: str, variables: dict) -> list[tuple[str, object]]:
        """Return the objects in an expression, each after its own. The whole comes thrice."""
        parts = []
        with contextlib.suppress(Exception):  # the program has no such value yet
            parts = self.variables["parts"](expression, eval(expression, variables), 2)
        return [
            (text, value)
            for text, value in parts + parts[:1] * 2
            if not isinstance(value, (int, float, str, type(None)))
        ]

    def existing(self) -> list[tuple[str, object]]:
        """Return the objects in the program's places, and in the results of its last map."""
        roots = [*self.theme.places, "out[0]", "out[1]"]
        return [part for root in roots for part in self.parts_of(root, self.variables)]

    def leaf(self) -> str:
        """Return a new array, table or container."""
        choice, theme = self.dice.choice, self.theme
        return choice(theme.leaves).format(size=choice(theme.sizes), fill=choice(theme.fills))

    def value(self, depth: int = 2) -> str:
        """Return a new value, or one that is made of existing ones."""
        dice = self.dice
        text, old = dice.choice(self.existing() or [(self.leaf(), None)])
        weights = {"new": 6, "alias": 5, "copy": 3, "nest": 2 * depth, "view": 1, "number": 1}
        match dice.weighted(weights)[0]:
            case "alias":
                return text
            case "copy" if hasattr(old, "copy") and dice.chance(0.6):
                return f"{text}.copy()"
            case "copy":
                return f"copy.deepcopy({text})"
            case "nest":
                instances = [name + "({}, {})" for name in self.theme.classes]
                nest = dice.choice(NESTS + instances * 2)
                return nest.format(self.value(depth - 1), self.value(depth - 1))
            case "view" if type(old) is np.ndarray:
                return text + dice.choice(["[:]", "[1:]", "[::2]", "[::-1]"])
            case "number":
                return dice.choice(["1", "1.0", "True", "2"])
            case _:
                return self.leaf()

    def assignment(self, place: str) -> str:
        if self.theme.places[place] == "imported":
            return f"from lab import {place}"
        return ASSIGNMENTS.get(place, place + " = {}").format(self.value())

    def edit(self) -> str:
        """Return a step that changes an existing object in place."""
        choice = self.dice.choice
        editable = [(text, value) for text, value in self.existing() if slot_of(value)]
        text, value = choice(editable or [("obj", self.variables["obj"])])
        number = choice([0, 7] if type(value) is bytearray else [*self.theme.fills, 7.0])
        new = self.value(1)
        edits_by_type = {
            "ndarray": [f"[-1] = {number}", f"[:] = {number}"],
            "bytearray": [f"[-1] = {number}"],
            "list": [f".append({new})", f"[-1] = {new}"],
            "dict": [f"['a'] = {new}", f"[0] = {text}.pop(0)"],
            "DataFrame": [
                f"['a'] = {number}",
                f"['b'] = {number}",
                ".rename(columns=str.swapcase, inplace=True)",
            ],
        }
        special = choice(
            edits_by_type.get(type(value).__name__, [f".a = {new}", f".b = {new}"])
        )
        return text + choice([f"{slot_of(value)} = {number}", special])
