"""Warns if seeded code may depend on the order of a set, which differs in each run of a script.

Forks keep the script's random hash seed, whereas other engines get a fixed one. Each set that
the code builds or receives counts, unless it is only filled, searched, counted or sorted.
"""

from __future__ import annotations

import ast
import linecache
import os
import sys
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import chain, islice
from numbers import Number
from typing import Any

from parallelz.pitfalls.copied_rng import held_by
from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.module_state.reached import Reached, items_of
from parallelz.serialize.modules.files import tree_of
from parallelz.system.processes import descendants

_MAKERS = frozenset(["set", "frozenset"])
_ORDERLESS = frozenset(["len", "sorted", "isin", "add", "discard", "remove"])


def are_hashes_random() -> bool:
    """Return whether strings have other hashes in the next run of this program."""
    # Not `os.environ`, because many scripts set the variable themselves, which is too late.
    seed = descendants.variables_of(os.getpid()).get("PYTHONHASHSEED", "")
    is_fixed = seed.isdecimal() and not sys.flags.ignore_environment
    return bool(sys.flags.hash_randomization) and not is_fixed


def check(function: object, rows: Sequence[Sequence[object]]) -> Iterator[str]:
    """Yield a warning if a seeded function's results may depend on the order of a set.

    `rows` are the arguments of some of its calls, which may contain sets.
    """
    if are_hashes_random() and (place := place_of_ordered_use(function, rows)):
        yield (
            f"seed= may give other results in the next run, because {place} uses a set, and the"
            " order of a set of strings changes with each start of Python. If that order"
            ' matters, sort the set, pass context="spawn", or start Python with'
            " PYTHONHASHSEED=1"
        )


def place_of_ordered_use(function: object, rows: Sequence[Sequence[object]] = ()) -> str:
    """Return where `function` or its helpers may depend on the order of a set, or "".

    The text is like ``simulate (line 12)``.
    """
    reached = Reached([function, *chain(*rows)], has_all_members=True)
    variables = _variables_in(reached, function, rows)
    names_of_sets = {name for name, value in variables if _holds_set(value)}
    functions_by_line = cache(_functions_by_line)
    for each in reached.functions:
        code = each.__code__
        text = "".join(linecache.getlines(code.co_filename, each.__globals__))
        trees = functions_by_line(text).get(code.co_firstlineno, [])
        if not trees and _MAKERS.intersection(facts_of(code).global_names):
            return code.co_name  # without the source, any use may count
        for tree in trees:
            for node in _sets_in(tree, {*names_of_sets}):
                return f"{code.co_name} (line {node.lineno})"
    return ""


def _holds_set(value: Any) -> bool:  # noqa: ANN401 - any object
    """Return whether a value or all its items are sets, of other things than numbers.

    The order of such a set may change from run to run, whereas that of numbers does not.
    """
    sets = [value] if type(value) in (set, frozenset) else items_of(value)
    return {*map(type, sets)} <= {set, frozenset} and not all(map(_is_numeric, sets))


def _is_numeric(value: object) -> bool:
    if type(value) in (tuple, set, frozenset):
        return all(map(_is_numeric, items_of(value)))
    return issubclass(type(value), Number)


def _variables_in(
    reached: Reached, function: object, rows: Sequence[Sequence[object]]
) -> Iterator[tuple[str, object]]:
    """Yield the name and value of each variable, attribute and argument that the code can read.

    The source alone does not show which names hold sets.
    """
    held = held_by(function)
    for namespace in (held, *reached.namespaces):
        yield from namespace.items()
    yield from ((name, value) for (_, name), value in reached.members.items())
    yield from ((each.name, each.value) for each in chain(*reached.functions.values()))
    bound = [value for name, value in held.items() if name.startswith("argument")]
    for code in (each.__code__ for each in islice(reached.functions, 1)):
        names = [name for name in code.co_varnames[: code.co_argcount] if name != "self"]
        for row in rows:
            yield from zip(names, (*bound, *row), strict=False)


def _sets_in(node: ast.AST, names: set[str]) -> Iterator[ast.expr]:
    """Yield the expressions in the syntax tree `node` that are sets whose order may matter.

    `names` are the variables that are known to hold sets; assignments add to it.
    """
    if isinstance(node, ast.expr) and _is_set(node, names):
        yield node
    match node:
        case ast.Assign([ast.Name(name)], value) if _is_set(value, names):
            names.add(name)  # its uses decide
            has_no_order = True
        case ast.Call(used) | (ast.Attribute() as used):
            has_no_order = _name_of(used) in _ORDERLESS
        case _:
            has_no_order = isinstance(node, ast.Compare)
    for child in ast.iter_child_nodes(node):
        if not (has_no_order and _is_set(child, names)):
            yield from _sets_in(child, names)


def _is_set(node: ast.AST, names: set[str]) -> bool:
    """Return whether an expression seems to be a set that has other things than numbers."""
    match node:
        case ast.Call(ast.Name("set" | "frozenset"), [ast.Call(ast.Name("range"))]):
            return False
        case ast.Call(ast.Name("defaultdict"), [maker]) | ast.Call(maker):
            return _name_of(maker) in _MAKERS
        case ast.Set(items):
            return not all(isinstance(getattr(k, "value", None), Number) for k in items)
        case ast.BinOp(ast.Call(ast.Attribute(attr="keys"))) | ast.SetComp():
            return True
        case ast.BinOp(left):
            return _is_set(left, names)
        case ast.Subscript(_, ast.Constant(str(key))) if key in names:
            return True
        case _:
            return _name_of(node) in names


def _functions_by_line(text: str) -> dict[int, list[ast.AST]]:
    found: dict[int, list[ast.AST]] = {}
    for node in ast.walk(tree_of(text)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
            first = next(iter(getattr(node, "decorator_list", [])), node)
            found.setdefault(first.lineno, []).append(node)
    return found


def _name_of(node: ast.AST) -> str:
    """Return the name of the variable or attribute that an expression refers to, or "".

    That is "b" for ``b``, ``a.b`` and ``a.b[c]``.
    """
    if isinstance(node, ast.Subscript):
        return _name_of(node.value)
    return str(getattr(node, "id", None) or getattr(node, "attr", ""))
