"""Finds the settings that the user's code assigns in libraries, as ``lib.options["dt"] = x``.

A key has only the version of a library, and none of its variables. The source tells which of
them the user has set, and their present values then enter the key. A call such as
``lib.configure(x)`` stays unseen.
"""

from __future__ import annotations

import ast
import contextlib
import functools
import re
import sys
from collections.abc import Collection, Container, Iterator, Sequence
from typing import Any, NamedTuple

from parallelz.serialize.fingerprints.live import may_be_secret
from parallelz.serialize.fingerprints.services import LIBRARIES
from parallelz.serialize.fingerprints.written_places import Place, Step, place_of
from parallelz.serialize.modules import user_modules
from parallelz.serialize.modules.files import tree_of
from parallelz.serialize.modules.script import script_texts

# Keys already have those of their settings that can change a result.
_KNOWN = frozenset(
    ["matplotlib", "mpmath", "numpy", "pandas", "parallelz", "PIL", "torch", *LIBRARIES]
)
_ASSIGNED_ROOT = re.compile(
    r"(?:^|[;:,=])[ \t]*(\w++)(?=[.\[])[^\s=(]*?(?:\[.*?\])?"
    r"(?: *[-+*/|]?=(?!=)|\.update\(|,.*=)",
    re.MULTILINE,
)


class _Assignment(NamedTuple):
    place: Place
    function: str  # in which it stands, or ""
    is_fixed: bool  # whether each import assigns the same constant
    is_indexed: bool  # as in ``place[k] = x``


class _Facts(NamedTuple):
    imports: list[tuple[str, str]]  # a variable or "*", and the dotted name that it is from
    assignments: list[_Assignment]


def assigned_settings(
    modules: Collection[str], packages: Collection[str], functions: Container[str]
) -> Iterator[tuple[Place, object]]:
    """Yield each place of these libraries that the user assigns, with its present value.

    `modules` and `packages` are those of a fingerprint, and `functions` are the names of its
    functions. What these or a module's constants assign follows from the key's other parts.
    """
    libraries = {name.partition(".")[0] for name in (*modules, *packages)}
    libraries -= _KNOWN | sys.stdlib_module_names
    libraries = {name for name in libraries if not user_modules.is_own(name)}
    if not libraries:
        return
    sources = user_modules.current().sources
    found = [*_assigned_in(script_texts())]
    for name in sources.keys() & modules:
        found += (k for k in _assigned_in([sources[name].text or ""]) if not k.is_fixed)
    found = [k for k in found if k.function not in functions]
    direct = {k.place for k in found if not k.is_indexed}
    for place in sorted({k.place for k in found}, key=str):
        if place.name in libraries and not may_be_secret(str(place).rstrip("']")):
            with contextlib.suppress(Exception):  # the program has not got there yet
                value = _value_at(place)
                # Otherwise ``signal[k] = x`` means a variable that only has the library's name.
                if place in direct or hasattr(type(value), "__setitem__"):
                    yield place, value


def _assigned_in(texts: Sequence[str]) -> Iterator[_Assignment]:
    """Yield what a script, module or notebook assigns in all that it imports."""
    if not any(map(_may_assign, texts)):
        return
    facts = [*map(_facts_of, texts)]
    origins: dict[str, set[str]] = {}
    for variable, origin in (pair for each in facts for pair in each.imports):
        origins.setdefault(variable, set()).add(origin)
    for each in (assignment for k in facts for assignment in k.assignments):
        name = each.place.name
        for origin in origins.get(name) or [f"{k}.{name}" for k in origins.get("*", ())]:
            package, *inner = origin.split(".")
            steps = (*(Step(k, is_attribute=True) for k in inner), *each.place.steps)
            if steps:
                yield each._replace(place=Place(package, steps))


@functools.lru_cache(maxsize=4096)
def _may_assign(text: str) -> bool:
    """Return False for most sources, which saves parsing them."""
    return any(name != "self" for name in _ASSIGNED_ROOT.findall(text))


@functools.lru_cache(maxsize=4096)
def _facts_of(text: str) -> _Facts:
    facts, tree = _Facts([], []), tree_of(text)
    fixed = {k for k in tree.body if type(k) is ast.Assign and type(k.value) is ast.Constant}
    waiting: list[tuple[ast.AST, str]] = [(tree, "")]
    for node, function in waiting:  # it grows meanwhile
        facts.imports.extend(_imports_of(node))
        for target in _targets_of(node):
            if place := _place_behind(target):
                is_indexed = (
                    type(node) is not ast.Expr
                    and type(target) is ast.Subscript
                    and place_of(target.value) == place
                )
                facts.assignments.append(
                    _Assignment(place, function, node in fixed, is_indexed)
                )
        inside = node.name if type(node) is ast.FunctionDef else function
        inner = ast.iter_child_nodes(node)
        waiting += ((each, inside) for each in inner if not isinstance(each, ast.expr))
    return facts


def _imports_of(node: ast.AST) -> Iterator[tuple[str, str]]:
    match node:
        case ast.Import(names):
            for each in names:
                package = each.name.partition(".")[0]
                yield (each.asname, each.name) if each.asname else (package, package)
        case ast.ImportFrom(str(module), names, 0):
            for each in names:
                yield each.asname or each.name, f"{module}.{each.name}".removesuffix(".*")
        case _:
            pass


def _targets_of(node: ast.AST) -> list[ast.expr]:
    match node:
        case ast.Assign(targets):
            found = [k for each in targets for k in getattr(each, "elts", [each])]
        case ast.AugAssign(target):
            found = [target]
        case ast.Expr(ast.Call(ast.Attribute(target, "update"))):
            return [ast.Subscript(target, ast.Slice())]
        case _:
            return []
    return [each for each in found if type(each) is not ast.Name]


def _place_behind(target: ast.expr) -> Place | None:
    """Return the place that is assigned, or its container if the key is computed."""
    place = place_of(target)
    if place is None and isinstance(target, ast.Attribute | ast.Subscript):
        return _place_behind(target.value)
    return place


def _value_at(place: Place) -> object:
    value: Any = sys.modules[place.name]
    for key, is_attribute in place.steps:
        if is_attribute:
            value = getattr(value, str(key))
        elif isinstance(value, dict) and hasattr(value, "__missing__") and key not in value:
            raise KeyError(key)  # reading it would add it
        else:
            value = value[key]
    return value
