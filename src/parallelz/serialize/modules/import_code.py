"""Reads the source of the user's modules: what their imports run, and which names they draw."""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterator, Mapping
from functools import lru_cache
from types import ModuleType
from typing import Any, NamedTuple

from parallelz.serialize.modules import user_modules
from parallelz.serialize.modules.files import tree_of

DRAWS = {"random", "randint", "randrange", "getrandbits", "choice", "choices"}
CONSTRUCTORS = ("__new__", "__init__", "__post_init__")
_NAME_MAX = 255  # characters
_MESSAGES = {"print", "debug", "info", "warning"}
_GENERATORS = {
    "numpy": "numpy.random",
    "torch": "torch",
}  # as `system.imports.draws` names them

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
        variables = vars(sys.modules[module])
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
        case ast.JoinedStr() | ast.BinOp(ast.Constant(str()), ast.Mod()):
            return True
        case _:
            return called_by(node) in ("join", "format", "str")


@lru_cache(maxsize=1)
def generators_of_names(texts: Texts, drawing: tuple[str, ...]) -> frozenset[str]:
    """Guess from which global generators the imports of the modules `drawing` make a name.

    If workers repeated those draws, they would overwrite each other's scratch files.
    """
    imports, functions = definitions_in(texts)
    found, numbers = set[str](), dict[str, set[str]]()
    starts = {k: [each for each in imports.get(k, ()) if _may_name(*each)] for k in drawing}
    for _, variables, node in reached(starts, functions):
        if makes_text(node):
            found |= _generators_in(node, variables)
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(
                ast.Name(name), value=ast.expr() as value
            ) if type(variables.get(name)) is int:
                numbers[name] = _generators_in(value, variables)
    if any(numbers.values()):
        for _, text in texts:
            found.update(*(numbers.get(name, ()) for name in _in_names(tree_of(text))))
    return frozenset(found)


def _may_name(variables: Mapping[str, Any], statement: ast.AST) -> bool:
    """Return False for a message, and for data such as a random sequence of bases."""
    match statement:
        case ast.Expr(call):
            return called_by(call) not in _MESSAGES
        case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
            value = variables.get(name)
            return type(value) is not list and (
                type(value) is not str or len(value) <= _NAME_MAX
            )
        case _:
            return True


def _generators_in(code: ast.AST, variables: Mapping[str, Any]) -> set[str]:
    found = set()
    for node in ast.walk(code):
        if isinstance(node, ast.Call) and called_by(node) in DRAWS:
            first = variables.get(ast.unparse(node.func).partition(".")[0])
            home = getattr(first, "__name__" if type(first) is ModuleType else "__module__", "")
            found.add(_GENERATORS.get(str(home).partition(".")[0], "random"))
    return found


def _in_names(tree: ast.AST) -> Iterator[str]:
    """Yield the variables from which this code makes texts other than messages."""
    waiting = [tree]
    for node in waiting:
        if makes_text(node):
            yield from (getattr(k, "id", "") or getattr(k, "attr", "") for k in ast.walk(node))
        elif called_by(node) not in _MESSAGES:
            waiting += ast.iter_child_nodes(node)
