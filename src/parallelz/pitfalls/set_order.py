"""Warns if seeded code may depend on the order of a set, which differs in each run of a script.

Forks keep the script's random hash seed, whereas other engines get a fixed one. Sets are
followed through the source by the names that hold them, and every use counts unless it is known
to ignore the order.
"""

from __future__ import annotations

import ast
import linecache
import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from numbers import Number
from types import FunctionType
from typing import Any

from parallelz.pitfalls.copied_rng import attributes_of, held_by, values_of
from parallelz.serialize.by_value.walk import attributes_of_class, used_by, variables_of, walk
from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.modules.files import tree_of
from parallelz.serialize.modules.user_modules import is_own
from parallelz.system.processes import descendants

_ITEMS_MAX = 20  # that are read from one container
_OBJECTS_MAX = 2000

_MAKERS = frozenset(["set", "frozenset"])
_ORDERLESS = _MAKERS | {
    *("len", "sorted", "min", "max", "any", "all", "bool", "isinstance", "isin", "print"),
    *("add", "discard", "remove", "clear", "update", "issubset", "issuperset", "isdisjoint"),
    *("difference_update", "intersection_update", "symmetric_difference_update"),
}
_COMBINING = frozenset(
    ["union", "intersection", "difference", "symmetric_difference", "copy", "get", "setdefault"]
)
"""Methods that return a set if they belong to a set, or to a dict of sets."""

_ENDS = (ast.Compare, ast.UnaryOp, ast.stmt, ast.arguments)


def are_hashes_random() -> bool:
    """Return whether strings have other hashes in the next run of this program."""
    # Not `os.environ`, because many scripts set the variable themselves, which is too late.
    seed = descendants.variables_of(os.getpid()).get("PYTHONHASHSEED", "")
    is_fixed = seed.isdecimal() and not sys.flags.ignore_environment
    return bool(sys.flags.hash_randomization) and not is_fixed


def check(function: object, rows: Sequence[Sequence[object]]) -> Iterator[str]:
    """Check a seeded function, given the arguments of some of its calls."""
    if are_hashes_random() and (place := place_of_ordered_use(function, rows)):
        yield (
            f"seed= may give other results in the next run, because {place} uses a set, and the"
            " order of a set of strings changes with each start of Python. Use sorted(...) on"
            ' the set, pass context="spawn", or start Python with PYTHONHASHSEED=1'
        )


def place_of_ordered_use(function: object, rows: Sequence[Sequence[object]] = ()) -> str:
    """Return where the user's code may depend on the order of a set, or ""."""
    reached = _Reached(function, rows)
    uses = _Uses(reached.names_of_sets)
    for each in reached.functions:
        if not uses.add(each) and _MAKERS.intersection(facts_of(each.__code__).global_names):
            return each.__name__  # without the source, any use may count
    return uses.first_ordered()


def _holds_set(value: Any) -> bool:  # noqa: ANN401 - any object
    """Return whether a value or all its items are sets, of other things than numbers."""
    sets = [value] if type(value) in (set, frozenset) else _items_of(value)
    return {*map(type, sets)} <= {set, frozenset} and not all(map(_is_numeric, sets))


def _is_numeric(value: object) -> bool:
    if type(value) in (tuple, set, frozenset):
        return all(map(_is_numeric, _items_of(value)))
    return issubclass(type(value), Number)


def _items_of(value: Any) -> list[object]:  # noqa: ANN401 - any object
    if issubclass(type(value), dict):
        return [*islice(dict.values(value), _ITEMS_MAX)]
    return [*islice(value, _ITEMS_MAX)] if type(value) in (list, tuple, set, frozenset) else []


class _Reached:
    """The user's functions that a call may run, and the names under which they receive sets."""

    def __init__(self, function: object, rows: Sequence[Sequence[object]]) -> None:
        self.names_of_sets: set[str] = set()
        self._left_count = _OBJECTS_MAX
        self.functions = [
            each
            for each in walk((*rows, function), self._parts_of, inside=self._used_by)
            if type(each) is FunctionType and is_own(each.__globals__.get("__name__"))
        ]
        held = held_by(function)
        self._note(held.items())
        bound = [value for name, value in held.items() if name.startswith("argument")]
        for code in (each.__code__ for each in self.functions[:1]):
            names = [name for name in code.co_varnames[: code.co_argcount] if name != "self"]
            for row in rows:
                self._note(zip(names, (*bound, *row), strict=False))

    def _note(self, variables: Iterable[tuple[str, object]]) -> None:
        self.names_of_sets.update(name for name, value in variables if _holds_set(value))

    def _used_by(self, code: Any) -> list[object]:  # noqa: ANN401 - a function, class or module
        if type(code) is FunctionType:
            if is_own(code.__globals__.get("__name__")):
                self._note((variables_of(code) | values_of(code)).items())
        elif is_own(code.__module__ if isinstance(code, type) else code.__name__):
            self._note(attributes_of_class(code).items())
        return used_by(code)

    def _parts_of(self, value: object) -> list[object]:
        self._left_count -= 1
        if self._left_count < 0:
            return []
        attributes = attributes_of(value)
        self._note(attributes.items())
        if not is_own(type(value).__module__):
            return [attributes.get("__wrapped__"), *_items_of(value)]
        return [*attributes.values(), type(value)]


class _Uses:
    """Finds what the source of some functions does with sets."""

    def __init__(self, names_of_sets: set[str]) -> None:
        self._names = names_of_sets  # of variables, attributes, and functions that return sets
        self._places: dict[ast.AST, tuple[ast.AST, str]] = {}  # the parent, and the function
        self._parameters: dict[str, list[str]] = {}  # by the name of a function
        self._files: dict[str, dict[int, list[ast.AST]]] = {}

    def add(self, function: FunctionType) -> bool:
        """Include a function; return whether its source is known."""
        code = function.__code__
        if code.co_filename not in self._files:
            lines = linecache.getlines(code.co_filename, function.__globals__)
            self._files[code.co_filename] = _functions_by_line("".join(lines))
        names = code.co_varnames[: code.co_argcount]
        self._parameters[code.co_name] = [name for name in names if name != "self"]
        trees = self._files[code.co_filename].get(code.co_firstlineno, [])
        for parent in (node for tree in trees for node in ast.walk(tree)):
            self._places |= dict.fromkeys(ast.iter_child_nodes(parent), (parent, code.co_name))
        return bool(trees)

    def first_ordered(self) -> str:
        """Return a place where the order of a set may matter, or ""."""
        known_count = -1
        while known_count < len(self._names):
            known_count = len(self._names)
            for node, (_, name) in self._places.items():
                if isinstance(node, ast.expr) and self._is_set(node) and self._is_ordered(node):
                    return f"{name} (line {node.lineno})"
        return ""

    def _is_set(self, node: ast.expr) -> bool:
        match node:
            case ast.Call(ast.Name("set" | "frozenset"), [ast.Call(ast.Name("range"))]):
                return False
            case ast.Call(ast.Name("defaultdict"), [maker]) | ast.Call(maker):
                return _name_of(maker) in _MAKERS
            case ast.Set(items):
                return not all(isinstance(getattr(k, "value", None), Number) for k in items)
            case ast.BinOp(ast.Call(ast.Attribute(attr="keys"))) | ast.SetComp():
                return True
            case (
                ast.Name(name, ast.Load())
                | ast.Attribute(_, name, ast.Load())
                | ast.Subscript(_, ast.Constant(str(name)), ast.Load())
            ):
                return name in self._names
            case _:
                return False

    def _is_ordered(self, node: ast.AST) -> bool:
        """Return whether the order of this set may matter here; note the names that get it."""
        parent, function = self._places[node]
        match parent:
            case ast.Assign(targets):
                unpacked = (k for each in targets for k in getattr(each, "elts", [each]))
                self._names.update(map(_name_of, unpacked))
            case ast.AnnAssign(target) | ast.AugAssign(target):
                self._names.add(_name_of(target))
            case ast.Tuple() if name := self._name_in_unpacking(node, parent):
                self._names.add(name)
            case ast.Return() | ast.Lambda():
                self._names.add(function)
            case ast.Call() if node is not parent.func:
                return self._is_ordered_in_call(node, parent)
            case ast.Attribute(attr=method) if method not in _COMBINING:
                return method not in _ORDERLESS
            case ast.comprehension():
                return node is parent.iter and self._is_ordered_loop(self._places[parent][0])
            case ast.For() | ast.Starred() | ast.YieldFrom():
                return True
            case _:  # the set may be part of a larger value, as in ``a | b``
                is_used_up = isinstance(parent, _ENDS) or node is getattr(parent, "test", None)
                return not is_used_up and self._is_ordered(parent)
        return False

    def _is_ordered_loop(self, comprehension: ast.AST) -> bool:
        may_draw = any(isinstance(each, ast.Call) for each in ast.walk(comprehension))
        call, _ = self._places[comprehension]
        is_reduced = isinstance(call, ast.Call) and _name_of(call.func) in _ORDERLESS
        return may_draw or not (is_reduced or isinstance(comprehension, ast.SetComp))

    def _name_in_unpacking(self, node: ast.AST, values: ast.Tuple) -> str:
        """Return ``b`` for the set in ``a, b = [], set()``."""
        match self._places[values][0]:
            case ast.Assign([ast.Tuple(targets)]):
                pairs = zip(targets, values.elts, strict=False)
                return next((_name_of(target) for target, each in pairs if each is node), "")
            case _:
                return ""

    def _is_ordered_in_call(self, argument: ast.AST, call: ast.Call) -> bool:
        called = _name_of(call.func)
        if called in _COMBINING:
            return self._is_ordered(call)
        if called in _ORDERLESS or called not in self._parameters:
            has_ties = any(each.arg == "key" for each in call.keywords)
            return called not in _ORDERLESS or has_ties
        given: list[tuple[str, ast.AST]] = [(each.arg or "", each) for each in call.keywords]
        given += zip(self._parameters[called], call.args, strict=False)
        self._names.update(name for name, each in given if each is argument)
        return False


def _functions_by_line(text: str) -> dict[int, list[ast.AST]]:
    found: dict[int, list[ast.AST]] = {}
    for node in ast.walk(tree_of(text)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
            first = next(iter(getattr(node, "decorator_list", [])), node)
            found.setdefault(first.lineno, []).append(node)
    return found


def _name_of(node: ast.AST) -> str:
    """Return ``b`` for ``b``, ``a.b`` and ``a.b[c]``, and "" for other expressions."""
    if isinstance(node, ast.Subscript):
        return _name_of(node.value)
    return str(getattr(node, "id", None) or getattr(node, "attr", ""))
