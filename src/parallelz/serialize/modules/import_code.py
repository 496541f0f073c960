"""Finds in the source of the user's modules the code that their imports run."""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from parallelz.serialize.modules import user_modules
from parallelz.serialize.modules.files import tree_of

CONSTRUCTORS = ("__new__", "__init__", "__post_init__")

type Texts = tuple[tuple[str, str], ...]  # the name and the source of each module
type Code = tuple[Mapping[str, Any], ast.AST]  # with the variables of its module


class Definitions(NamedTuple):
    """What the import of each module runs itself, and what a call of each name runs."""

    imports: dict[str, list[Code]]
    functions: dict[str, list[Code]]


def imported_texts() -> Texts:
    sources = user_modules.current().sources
    return tuple(
        (name, each.text or "") for name, each in sources.items() if name in sys.modules
    )


def definitions_in(texts: Texts) -> Definitions:
    found = Definitions({}, {})
    for module, text in texts:
        variables = getattr(sys.modules.get(module), "__dict__", {})
        at_import = found.imports[module] = []
        for name, node in _statements_in(text):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                at_import.append((variables, node.args))
                found.functions.setdefault(name, []).append((variables, node))
            else:
                at_import.append((variables, node))
    return found


def _statements_in(text: str) -> Iterator[tuple[str, ast.stmt]]:
    """Yield the statements of a module and of its classes, each with the name that calls it."""
    for node in tree_of(text).body:
        for each in node.body if isinstance(node, ast.ClassDef) else [node]:
            match each:
                case ast.If(ast.Compare(ast.Name("__name__"))):
                    pass
                case ast.FunctionDef(name) if name in CONSTRUCTORS:
                    yield getattr(node, "name", name), each
                case _:
                    yield getattr(each, "name", ""), each


def reached(
    starts: Mapping[str, list[Code]], functions: Mapping[str, list[Code]]
) -> Iterator[tuple[str, Mapping[str, Any], ast.AST]]:
    """Yield the nodes of `starts` and of the `functions` that they call, with their start."""
    waiting = [(caller, *each) for caller, codes in starts.items() for each in codes]
    left = dict(functions)
    for caller, variables, code in waiting:
        for node in ast.walk(code):
            yield caller, variables, node
            waiting += ((caller, *each) for each in left.pop(called_by(node), ()))


def called_by(node: ast.AST) -> str:
    called = node.func if isinstance(node, ast.Call) else None
    return getattr(called, "attr", "") or getattr(called, "id", "")
