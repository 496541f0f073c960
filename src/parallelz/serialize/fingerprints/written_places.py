"""Places as the user's source spells them, such as ``config["grid"].size``."""

from __future__ import annotations

import ast
from typing import NamedTuple


class Step(NamedTuple):
    """Leads from an object to its attribute or its entry `key`."""

    key: object
    is_attribute: bool

    def __str__(self) -> str:
        return f".{self.key}" if self.is_attribute else f"[{self.key!r}]"


class Place(NamedTuple):
    """A variable, and the steps that lead into its value."""

    name: str
    steps: tuple[Step, ...] = ()

    def __str__(self) -> str:
        return self.name + "".join(map(str, self.steps))


def place_of(node: ast.AST) -> Place | None:
    """Return the place that an expression spells; None if it is another kind of expression."""
    match node:
        case ast.Name(name):
            return Place(name)
        case ast.Attribute(inner, name):
            step = Step(name, is_attribute=True)
        case ast.Subscript(inner, ast.Constant(key)):
            step = Step(key, is_attribute=False)
        case _:
            return None
    outer = place_of(inner)
    return outer and Place(outer.name, (*outer.steps, step))
