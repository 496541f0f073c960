"""Finds what a script or notebook changes in the user's modules, from its source.

This covers variables whose value at the import is unknown, as in ``PATH = Path("data")``.
"""

from __future__ import annotations

import ast
import functools
import linecache
import sys
from collections.abc import Container, Iterator
from types import FunctionType, ModuleType
from typing import Any

from parallelz.serialize.by_value.inherited import script_globals
from parallelz.serialize.by_value.walk import functions_in, helpers_of
from parallelz.serialize.bytecode import CHANGING_METHODS, facts_of
from parallelz.serialize.modules.files import tree_of
from parallelz.serialize.reducers.table import MAIN_MODULES

Change = tuple[str, str] | int
"""The module and name of an assigned variable, or the id of a mutated object."""

_Use = tuple[str, tuple[str, ...], bool]
"""The function or class that the code is in, a dotted name, and whether the code changes it."""


def cells() -> list[str]:
    """Return the cells that have run; none in a script."""
    found = vars(sys.modules["__main__"]).get("_ih")
    return found if type(found) is list else []


def changes_of_script(run_there: Container[tuple[str, str]]) -> set[Change]:
    """Return what the script may change, unless these functions change it on engines, too."""
    names = script_globals()
    texts = cells() or ["".join(linecache.getlines(str(names.get("__file__"))))]
    here, there = set[Change](), set[Change]()
    for owner, path, is_changed in {use for text in texts for use in _uses_in(text)}:
        found = there if (names.get("__name__"), owner) in run_there else here
        value: Any = names.get(path[0])
        variable = ("", "")
        for name in path[1:]:
            if type(value) is ModuleType:
                variable = (value.__name__, name)
            elif issubclass(type(value), type):
                variable = (value.__module__, f"{value.__qualname__}.{name}")
            else:
                variable = ("", "")
                break
            value = vars(value).get(name)
        if is_changed:
            found.add(variable if variable[0] else id(value))
        elif type(value) is FunctionType and value.__module__ not in MAIN_MODULES:
            for each in functions_in(value, helpers_of):
                is_there = (each.__module__, each.__qualname__) in run_there
                (there if is_there else found).update(_changes_of(each))
    return here - there


def _changes_of(function: FunctionType) -> Iterator[Change]:
    codes = [function.__code__, *function.__code__.co_consts]  # as in a decorator's factory
    for facts in (facts_of(each) for each in codes if type(each) is type(codes[0])):
        yield from ((function.__module__, name) for name in facts.bound | facts.changed)


@functools.lru_cache(maxsize=4096)
def _uses_in(text: str) -> frozenset[_Use]:
    found = set[_Use]()
    for statement in tree_of(text).body:
        owner = getattr(statement, "name", "")
        for node in ast.walk(statement):
            for each in getattr(node, "decorator_list", ()):  # called where it is defined
                found.add(("", _path(each.func if type(each) is ast.Call else each), False))
            match node:
                case (
                    ast.Attribute(ctx=ast.Store()) | ast.Subscript(ctx=ast.Store() | ast.Del())
                ):
                    found.add((owner, _path(node), True))
                case ast.Call(called):
                    *inside, name = _path(called)
                    found.add((owner, (*inside, name), False))
                    if inside and name in CHANGING_METHODS:
                        found.add((owner, (*inside, ""), True))
                case _:
                    pass
    return frozenset(found)


def _path(node: ast.AST) -> tuple[str, ...]:
    """Return the names in ``a.b[0].c``, with "" for an item and for anything else."""
    match node:
        case ast.Name(name):
            return (name,)
        case ast.Attribute(inside, name):
            return (*_path(inside), name)
        case ast.Subscript(inside):
            return (*_path(inside), "")
        case _:
            return ("",)
