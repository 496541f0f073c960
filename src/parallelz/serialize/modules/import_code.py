"""Reads the source of the user's modules: what their imports run, and which names they draw."""

from __future__ import annotations

import ast
import re
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping
from functools import lru_cache
from types import ModuleType
from typing import Any, NamedTuple

from parallelz.serialize.modules import user_modules
from parallelz.serialize.modules.files import tree_of

DRAWS = {"random", "randint", "randrange", "getrandbits", "choice", "choices"}
CONSTRUCTORS = ("__new__", "__init__", "__post_init__")
_DRAW_CALL = re.compile(rf"\b({'|'.join(DRAWS)})\(")  # to parse each module would be slow
_NAME_LENGTH_MAX = 255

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


def makes_text(node: ast.AST) -> bool:
    match node:
        case ast.JoinedStr() | ast.BinOp(ast.Constant(str()), ast.Mod() | ast.Add()):
            return True
        case _:
            return called_by(node) in ("join", "format", "str")


@lru_cache(maxsize=1)
def generators_of_names(texts: Texts, drawing: tuple[str, ...]) -> frozenset[str]:
    """Guess from which global generators the imports of the modules `drawing` make a name.

    If workers repeated those draws, they would overwrite each other's scratch files.
    """
    texts = tuple((k, text) for k, text in texts if k in drawing or _DRAW_CALL.search(text))
    if not any(_DRAW_CALL.search(text) for _, text in texts):
        return frozenset()
    imports, functions = definitions_in(texts)
    starts = {k: [each for each in imports.get(k, ()) if _may_name(*each)] for k in drawing}
    found, used, drawn = set[str](), set[str](), defaultdict[str, set[str]](set)
    for module, variables, node in reached(starts, functions):
        if makes_text(node):
            found |= _generators_in(node, variables)
            used.update(_variables_in_names(node))
        elif (name := _assigned_by(node)) and (sources := _generators_in(node, variables)):
            drawn[name] |= sources
            if type(variables.get(name)) is int:  # tasks may make a name from it
                used.update({name} & {*_variables_in_names(tree_of(dict(texts)[module]))})
    return frozenset(found.union(*(drawn[name] for name in used)))


def _assigned_by(node: ast.AST) -> str:
    match node:
        case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
            return name
        case _:
            return ""


def _may_name(variables: Mapping[str, Any], statement: ast.AST) -> bool:
    """Return False for a message, and for data such as a random sequence of bases."""
    value: Any = variables.get(_assigned_by(statement))
    is_data = type(value) is list or (type(value) is str and len(value) > _NAME_LENGTH_MAX)
    return not (is_data or _is_message(statement))


def _is_message(node: ast.AST) -> bool:
    is_log = isinstance(node, ast.Expr) and called_by(node.value) in ("print", "info")
    return is_log or isinstance(node, ast.Raise)


def _generators_in(code: ast.AST, variables: Mapping[str, Any]) -> set[str]:
    """Return the global generators that this code calls, by their names in `draws`."""
    found = set()
    for node in ast.walk(code):
        if isinstance(node, ast.Call) and called_by(node) in DRAWS:
            word, dot, _ = ast.unparse(node.func).partition(".")
            if type(first := variables.get(word)) is ModuleType:
                found.add("numpy.random" if "numpy" in first.__name__ else first.__name__)
            elif not dot or word == "random":  # otherwise an object has its own generator
                found.add("random")
    return found


def _variables_in_names(code: ast.AST) -> Iterator[str]:
    """Yield the variables from which this code makes texts, other than messages."""
    waiting = [code]
    for node in waiting:
        if makes_text(node) and called_by(node) != "str":  # as for ``PYTHONHASHSEED``
            yield from (each.id for each in ast.walk(node) if isinstance(each, ast.Name))
        elif not _is_message(node):
            waiting += ast.iter_child_nodes(node)
