"""Finds the values from which an import has made a *native* object: one without a pickle.

Such an object, as in ``LU = splu(matrix(C["damping"]))``, counts only by its type. The key has
the module's source, too, so it lacks only the values that these statements take from elsewhere.
"""

from __future__ import annotations

import ast
import functools
import os
import re
import sys
from collections.abc import Callable, Collection, Iterator
from pathlib import PurePath
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from parallelz.serialize.fingerprints.live import may_be_secret
from parallelz.serialize.fingerprints.written_places import Place, Step, place_of
from parallelz.serialize.modules import user_modules
from parallelz.serialize.modules.files import tree_of
from parallelz.serialize.modules.script import script_texts
from parallelz.system.machine.clock_readings import is_clock_reading

# Other texts are mostly paths, addresses, tokens and ids, which would repeat all items.
_WORD_OR_NUMBER = re.compile(
    r"[A-Za-z_-]++\d{0,2}[A-Za-z_-]*|[-+]?\d{0,6}(\.\d*)?([eE][-+]?\d+)?"
)
_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)

Variable = tuple[str, str]
"""The name of a module, and a name in it."""


class _Statement(NamedTuple):
    """What one statement at the top of a module names."""

    defined: str  # the name of the function or class that it defines, or ""
    called: str  # the function that it calls for its effect, or ""
    read: set[Place]
    assigned: set[str]
    texts: set[str]

    def has(self, name: str) -> bool:
        return name in self.assigned or any(each.name == name for each in self.read)


class NativeInputs:
    """Hashes the inputs of the native objects of one fingerprint.

    Parameters
    ----------
    modules, covered
        The modules whose sources the key has, and the variables whose values it has.
    digest_of
        Returns the digest of a value, and whether the value has a native object itself.
    """

    def __init__(
        self,
        modules: Collection[str],
        covered: Collection[Variable],
        digest_of: Callable[[object], tuple[bytes, bool]],
    ) -> None:
        sources = user_modules.current().sources
        names = sorted(sources.keys() & modules & sys.modules.keys())
        self._texts = {name: sources[name].text or "" for name in names}
        self._covered, self._digest_of = covered, digest_of
        self._digests: dict[str, bytes] = {}
        self._waiting: list[Variable] = []
        self._popped = _popped_variables()

    def digests(self, variables: Collection[Variable]) -> dict[str, bytes]:
        """Return a digest for each input of the objects in these variables, by its place."""
        for variable in variables:
            self._follow(variable)
        for module, name in self._waiting:  # it grows meanwhile
            for statement in _statements_behind(self._texts[module], name):
                self._add_statement(module, statement)
        return self._digests

    def _follow(self, variable: Variable) -> None:
        """Queue a variable under all its names, because one module may import another's."""
        names = getattr(sys.modules.get(variable[0]), "__dict__", {})
        if variable not in self._waiting and variable[1] in names:
            self._waiting += (
                (module, name)
                for module in self._texts
                for name, value in [*vars(sys.modules[module]).items()]
                if value is names[variable[1]]
            )

    def _add_statement(self, module: str, statement: _Statement) -> None:
        names = vars(sys.modules[module])
        for place in sorted(statement.read, key=str):
            if place.name in names:
                self._add_input(module, place)
            self._add_popped(module, place)
        for name in sorted(statement.assigned & names.keys()):  # as in ``cursor = db.cursor()``
            if (module, name) not in self._waiting and self._digest_of(names[name])[1]:
                self._follow((module, name))
        for name in statement.texts & os.environ.keys():
            if _may_be_content(name, value := os.environ[name]):
                self._digests[f"os.environ[{name!r}]"] = self._digest_of(value)[0]

    def _add_popped(self, module: str, place: Place) -> None:
        """Add an entry that the import has read, but that is now in a variable of its own."""
        is_global = place.name in vars(sys.modules[module])
        present = _resolved(module, place)[1].steps if is_global else ()
        for count, step in enumerate(place.steps, 1):
            for (home, name), popped in self._popped:
                if step == popped and step not in present:
                    self._add_input(home, Place(name, place.steps[count:]), is_popped=True)

    def _add_input(self, module: str, place: Place, *, is_popped: bool = False) -> None:
        module, place, value = _resolved(module, place)
        variable, label = (module, place.name), f"{module}.{place}"
        if issubclass(type(value), FunctionType | type) and value.__module__ in self._texts:
            self._follow((value.__module__, value.__qualname__.partition(".")[0]))
            return
        is_users = is_popped or module in self._texts or variable == ("sys", "argv")
        is_known = variable in self._covered or variable in self._waiting
        if is_known or not is_users or not _may_be_content(label, value):
            return
        if label in self._digests or self._is_constant(module, place.name):
            return
        self._digests[label], is_native = self._digest_of(value)
        if is_native:
            self._follow(variable)

    def _is_constant(self, module: str, name: str) -> bool:
        """Return whether a variable has a value that a source or version in the key fixes."""
        value = vars(sys.modules[module])[name]
        libraries = map(sys.modules.get, _libraries_in(self._texts.get(module, "")))
        if any(getattr(each, "__dict__", {}).get(name, ...) is value for each in libraries):
            return True
        written = [
            constants[name]
            for each, text in self._texts.items()
            if vars(sys.modules[each]).get(name, ...) is value
            and name in (constants := _constants_in(text))
        ]
        return bool(written) and {self._digest_of(k)[0] for k in written} == {
            self._digest_of(value)[0]
        }


def _resolved(module: str, place: Place) -> tuple[str, Place, Any]:
    """Return the module, the place and the value that can be reached without running code."""
    name, value = place.name, vars(sys.modules[module])[place.name]
    steps: list[Step] = []
    for step in place.steps:
        kind = type(value)
        if step.is_attribute and kind.__dictoffset__ and step.key in vars(value):
            owner, value = value, vars(value)[str(step.key)]
            if issubclass(kind, ModuleType):
                module, name, steps = owner.__name__, str(step.key), []
                continue
        elif not step.is_attribute and _has_entry(value, step.key):
            value = value[step.key]
        else:
            break
        steps.append(step)
    return module, Place(name, (*steps,)), value


def _popped_variables() -> list[tuple[Variable, Step]]:
    """Return the globals that were assigned as in ``grid = config.pop("grid")``."""
    texts = [("__main__", text) for text in script_texts()]
    texts += ((name, each.text or "") for name, each in user_modules.current().sources.items())
    return [
        ((module, name), Step(key, is_attribute=False))
        for module, text in texts
        if ".pop(" in text
        for name, key in _pops_in(text)
        if name in getattr(sys.modules.get(module), "__dict__", {})
    ]


@functools.lru_cache(maxsize=256)
def _pops_in(text: str) -> list[tuple[str, str]]:
    found = []
    for node in ast.walk(tree_of(text)):
        match node:
            case ast.Assign(
                [ast.Name(name)],
                ast.Call(ast.Attribute(_, "pop"), [ast.Constant(str(key)), *_]),
            ):
                found.append((name, key))
            case _:
                pass
    return found


def _has_entry(value: Any, key: object) -> bool:  # noqa: ANN401 - any object
    if type(value) in (list, tuple):
        return type(key) is int and key < len(value)
    return issubclass(type(value), dict) and key in value


def _may_be_content(name: str, value: object) -> bool:
    if isinstance(value, str):
        return bool(_WORD_OR_NUMBER.fullmatch(value)) and not may_be_secret(name.rstrip("']"))
    is_stream = type(value).__module__ == "_io"
    return not (
        is_stream
        or value is os.environ
        or isinstance(value, ModuleType | PurePath)
        or is_clock_reading(value)
    )


def _statements_behind(text: str, name: str) -> Iterator[_Statement]:
    """Yield the statements of an import that define, make or fill a variable."""
    statements = _statements_in(text)
    users = {each.defined for each in statements if each.defined and each.has(name)}
    is_code = any(each.defined == name for each in statements)
    for each in statements:
        if each.defined:
            if each.defined == name:
                yield each
        elif not is_code and (each.has(name) or each.called in users):
            yield each


@functools.lru_cache(maxsize=256)
def _statements_in(text: str) -> list[_Statement]:
    return [_statement_of(node) for node in tree_of(text).body if not _is_idle(node)]


def _is_idle(node: ast.stmt) -> bool:
    """Return whether a statement is only for scripts, or prints, as how long a step took."""
    match node:
        case ast.Expr(ast.Call(ast.Name("print"))):
            return True
        case _:
            return type(node) is ast.If and ast.unparse(node.test) == "__name__ == '__main__'"


def _statement_of(node: ast.stmt) -> _Statement:
    match node:
        case ast.Expr(ast.Call(ast.Name(called))):
            pass
        case _:
            called = ""
    defined = node.name if isinstance(node, _DEFINITIONS) else ""
    found = _Statement(defined, called, set(), set(), set())
    waiting: list[ast.AST] = [node]
    for each in waiting:  # it grows meanwhile
        match each:
            case ast.Name(name, ast.Store()):
                found.assigned.update(() if defined else [name])
            case ast.Global(names):
                found.assigned.update(names)
            case ast.Constant(str(text)):
                found.texts.add(text)
            case _ if place := place_of(each):
                found.read.add(place)
                found.texts.update(str(k.key) for k in place.steps if not k.is_attribute)
            case _:
                waiting += ast.iter_child_nodes(each)
    return found


@functools.lru_cache(maxsize=256)
def _libraries_in(text: str) -> set[str]:
    """Return the libraries from which a module imports names, except for that of ``argv``."""
    nodes = (each for each in ast.walk(tree_of(text)) if type(each) is ast.ImportFrom)
    names = {each.module for each in nodes if each.module and not each.level}
    return {name for name in names if name != "sys" and not user_modules.is_own(name)}


@functools.lru_cache(maxsize=256)
def _constants_in(text: str) -> dict[str, object]:
    found = {}
    for node in tree_of(text).body:
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(
                ast.Name(name), _, ast.expr() as value
            ):
                try:
                    found[name] = ast.literal_eval(value)
                except ValueError, TypeError:  # it is computed
                    continue
            case _:
                pass
    return found
