"""Finds the values that a module's source assigns to variables and never changes.

Another process that imports the module gets the same values. This covers numbers and strings,
lists and dicts of these, class attributes, objects that hold only such values, and the module's
own functions.
"""

from __future__ import annotations

import argparse
import ast
import dataclasses
import functools
import itertools
from collections import Counter
from collections.abc import Iterator, Mapping
from types import SimpleNamespace
from typing import NamedTuple

from parallelz.serialize.bytecode import READING_METHODS
from parallelz.serialize.modules.files import tree_of
from parallelz.system.signals.signal_errors import pass_on_signal_error

_ATOMS = (int, float, complex, str, bytes, type(None))

CONTAINER_LENGTH_MAX = 100
"""Each call compares containers, so larger ones are left out."""

_ERRORS = (ValueError, TypeError, SyntaxError, MemoryError, RecursionError)


class Literal(NamedTuple):
    """A number or text, or a container of these.

    Attributes
    ----------
    setters
        The functions of the module that change it if the program calls them, and their callers.
    """

    value: object
    setters: frozenset[str] = frozenset()

    @property
    def text(self) -> str:
        """The value in a warning. Not made earlier, because `repr` refuses very long ints."""
        return repr(self.value)

    def fits(self, value: object) -> bool:
        """Return whether a value is equal to it."""
        return _are_equal(value, self.value)


class _OwnFunction(NamedTuple):
    """A function of the module itself."""

    text: str
    name: str

    def fits(self, value: object) -> bool:
        return getattr(value, "__qualname__", None) == self.name


class _Made(NamedTuple):
    """An object that was made by calling its class with constants."""

    text: str
    args: list[object]
    kwargs: dict[str, object]

    def fits(self, value: object) -> bool:
        expected: Mapping[str, object] = {}
        if type(value) in (SimpleNamespace, argparse.Namespace):
            expected = self.kwargs
        elif dataclasses.is_dataclass(value) and not hasattr(value, "__post_init__"):
            fields = [field for field in dataclasses.fields(value) if field.init]
            defaults = {field.name: field.default for field in fields}
            given = zip(defaults, self.args, strict=False)
            expected = defaults | dict(given) | self.kwargs
        return all(
            _are_equal(getattr(value, name, None), each)
            for name, each in expected.items()
            if isinstance(each, _ATOMS)
        )


Constant = Literal | _OwnFunction | _Made
"""What the source says about a variable, as `text`. `fits` tells if a value may be so."""


def _are_equal(value: object, constant: object) -> bool:
    try:
        return value is constant or bool(value == constant)
    except Exception as error:  # noqa: BLE001 - arrays, and objects of users, may raise anything
        pass_on_signal_error(error)
        return False


@functools.lru_cache(maxsize=1024)
def constants_in(text: str) -> Mapping[str, Constant]:
    """Return the variables of a module, also as ``Class.name``, that are set only once."""
    tree = tree_of(text)
    counts = _counts_in(tree)
    # `from local_settings import *` may set any of them.
    return {} if counts["*"] else dict(_constants_of(tree.body, counts, ""))


def _counts_in(tree: ast.AST) -> Counter[str]:
    """Return how often each name is assigned to, defined or imported, wherever that is."""
    counts: Counter[str] = Counter()
    for node in ast.walk(tree):
        match node:
            case ast.Name(name, ast.Store() | ast.Del()) | ast.Global([name]):
                counts[name] += 1
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                counts[name] += 1
            case ast.alias(name, other):
                counts[other or name.partition(".")[0]] += 1
            case _:
                pass
    return counts


def _constants_of(
    body: list[ast.stmt], counts: Counter[str], prefix: str
) -> Iterator[tuple[str, Constant]]:
    for node in body:
        match node:
            case (
                ast.Assign(targets=[ast.Name(name)], value=ast.expr() as value)
                | ast.AnnAssign(target=ast.Name(name), value=ast.expr() as value)
            ) if counts[name] == 1:
                constant = _constant(value)
                if constant is not None:
                    yield prefix + name, constant
            case ast.FunctionDef(name, decorator_list=[]) if counts[name] == 1 and not prefix:
                yield name, _OwnFunction(f"its own function {name}", name)
            case ast.ClassDef(name) if not prefix:
                yield from _constants_of(node.body, counts, f"{name}.")
            case _:
                pass


def _constant(node: ast.expr) -> Constant | None:
    try:
        if isinstance(node, ast.Call):
            args = [ast.literal_eval(each) for each in node.args]
            kwargs = {each.arg or "": ast.literal_eval(each.value) for each in node.keywords}
            return _Made(ast.unparse(node), args, kwargs)
        value = ast.literal_eval(node)
    except _ERRORS:
        return None
    is_small = isinstance(value, _ATOMS) or len(value) <= CONTAINER_LENGTH_MAX
    return Literal(value) if is_small else None


@functools.lru_cache(maxsize=1024)
def settings_in(text: str) -> Mapping[str, Literal]:
    """Return the variables of a module that are set once, and then only by its functions."""
    tree = tree_of(text)
    functions = {each.name: each for each in tree.body if isinstance(each, ast.FunctionDef)}
    rest = ast.Module([each for each in tree.body if not isinstance(each, ast.FunctionDef)], [])
    counts = _counts_in(rest)
    if counts["*"]:
        return {}
    changed = set(itertools.chain.from_iterable(map(_names_changed_by, ast.walk(rest))))
    found, set_by = {}, functools.cache(_set_by)
    for name, constant in _constants_of(rest.body, counts, ""):
        direct = {each for each, node in functions.items() if name in set_by(node)}
        setters = _with_callers(direct, functions)
        # It is impossible to know whether a task calls a decorated function.
        is_hidden = any(functions[each].decorator_list for each in setters)
        if isinstance(constant, Literal) and setters and name not in changed and not is_hidden:
            found[name] = constant._replace(setters=setters)
    return found


def _set_by(function: ast.FunctionDef) -> set[str]:
    """Return the global names to which a function assigns, and the names that it changes."""
    nodes = list(ast.walk(function))
    names = {name for node in nodes if isinstance(node, ast.Global) for name in node.names}
    return names.union(*map(_names_changed_by, nodes))


def _with_callers(names: set[str], functions: Mapping[str, ast.FunctionDef]) -> frozenset[str]:
    """Return functions, and all functions of their module that call them."""
    found, before = names, set[str]()
    while found != before:
        before = found
        found = found | {each for each, node in functions.items() if before & _names_in(node)}
    return frozenset(found)


def _names_in(node: ast.AST) -> set[str]:
    return {each.id for each in ast.walk(node) if isinstance(each, ast.Name)}


@functools.lru_cache(maxsize=1024)
def used_by_import(text: str) -> frozenset[str]:
    """Return the names that code outside the functions of a module uses, as in calls."""
    nodes = list(_outside_functions(tree_of(text)))
    decorators = [each for node in nodes for each in getattr(node, "decorator_list", ())]
    nodes += itertools.chain.from_iterable(map(ast.walk, decorators))
    names = {each.id for each in nodes if isinstance(each, ast.Name)}
    return frozenset(names | {each.attr for each in nodes if isinstance(each, ast.Attribute)})


@functools.lru_cache(maxsize=1024)
def changed_in(text: str, *, by_import: bool = False) -> frozenset[str]:
    """Return the names of variables and attributes that a module changes, also in place.

    Parameters
    ----------
    by_import
        Leave out what only its functions change.
    """
    tree = tree_of(text)
    nodes = _outside_functions(tree) if by_import else ast.walk(tree)
    return frozenset(itertools.chain.from_iterable(map(_names_changed_by, nodes)))


def _outside_functions(tree: ast.AST) -> Iterator[ast.AST]:
    """Yield what runs when the module is imported."""
    nodes = [tree]
    for node in nodes:  # it grows meanwhile
        match node:
            case ast.If(ast.Compare(ast.Name("__name__"))):
                continue
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.Lambda():
                pass
            case _:
                nodes += ast.iter_child_nodes(node)
        yield node


def _names_changed_by(node: ast.AST) -> Iterator[str]:
    match node:
        case ast.Attribute(ast.Name("self"), _, ast.Store() | ast.Del()):
            return  # of one object
        case ast.Attribute(inside, name, ast.Store() | ast.Del()):
            yield name
        case ast.Subscript(inside, _, ast.Store() | ast.Del()):
            pass
        case ast.Call(ast.Attribute(inside, name)) if name not in READING_METHODS:
            pass
        case _:
            return
    while isinstance(inside, ast.Attribute | ast.Subscript):
        if isinstance(inside, ast.Attribute):
            yield inside.attr
        inside = inside.value
    if isinstance(inside, ast.Name):
        yield inside.id
