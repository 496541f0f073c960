"""Finds what functions read from the user's modules, and warns if engines have other values.

Each engine imports these modules itself. So it does not see that a program has changed one of
their variables, as in ``config.N = 5`` or ``config.options.update(...)``.

If a variable's value at the import is unknown, as in ``PATH = Path("data")``, the source of the
script or notebook tells whether it is changed.
"""

from __future__ import annotations

import ast
import enum
import functools
import inspect
import itertools
import sys
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from types import FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from parallelz.ids import Digest
from parallelz.pitfalls.module_constants import (
    Constant,
    Literal,
    changed_in,
    constants_in,
    settings_in,
    used_by_import,
)
from parallelz.protocol.known_definitions import DEFINITIONS_MAX
from parallelz.serialize.by_value import inherited
from parallelz.serialize.by_value.walk import functions_in, helpers_of, walk
from parallelz.serialize.bytecode import CHANGING_METHODS, facts_of
from parallelz.serialize.functions.cache import name_of
from parallelz.serialize.inspection import globals_of, goes_by_value, is_importable
from parallelz.serialize.modules import user_modules
from parallelz.serialize.modules.files import tree_of
from parallelz.serialize.modules.script import cells, script_globals, script_texts
from parallelz.serialize.modules.user_modules import UserModules, is_own
from parallelz.serialize.namespace.injected import MISSING
from parallelz.serialize.reducers.table import MAIN_MODULES
from parallelz.structures.lru import LRU

WATCHED_COUNT_MAX = 50
"""Looking at one constant takes a third of a microsecond."""

_SHARED = (int, float, complex, str, bytes, type(None))
"""Types whose equal objects may be the same one by chance."""


FunctionName = tuple[str, str]
"""The module of a function, and its name there."""

Change = tuple[str, str] | int
"""The module and name of an assigned variable, or the id of a mutated object."""

_Use = tuple[str, tuple[str, ...], bool]
"""The function or class that the code is in, a dotted name, and whether the code changes it."""


class ModuleValue(NamedTuple):
    """A variable of a module, or an attribute of a class there, and its value here."""

    module: str
    name: str  # of an attribute: ``Class.name``
    value: object
    readers: frozenset[str]  # modules of functions that engines import and that lead to it
    is_imported: bool = False  # by an import in the function, so it never goes by value


class ModuleConstant(NamedTuple):
    """A variable that engines set by importing its module."""

    read: ModuleValue
    constant: Constant | None  # None: the source does not tell its value
    fits: bool  # whether it still has this value


class Watch(NamedTuple):
    """Notices when the program changes a `ModuleConstant`, without keeping large data alive."""

    module: str
    name: str
    value_id: int
    atom: object  # the value if it is a number or text, whose id would soon be used again
    constant: Constant | None
    fits: bool
    cell_count: int  # of the notebook, whose next cell may change it

    def has_changed(self) -> bool:
        """Return whether the program may have changed it since."""
        value: object = sys.modules.get(self.module)
        for name in self.name.split("."):
            value = getattr(value, name, MISSING)
        if id(value) != self.value_id:
            return True
        if not isinstance(self.constant, Literal):
            return len(cells()) != self.cell_count
        return value is not self.atom and self.constant.fits(value) != self.fits


class ModuleVariables:
    """Checks the variables of modules that the functions of one client read.

    Attributes
    ----------
    run_on_engines
        The functions that were sent, and so may have set variables there.
    watches
        For each definition, those that are cheap enough to check before each call.
    """

    def __init__(self) -> None:
        self.run_on_engines: set[FunctionName] = set()
        self.watches: LRU[Digest, list[Watch]] = LRU(DEFINITIONS_MAX)

    def check(
        self, function: Callable[..., object], digest: Digest, values: list[ModuleValue]
    ) -> Iterator[str]:
        """Yield a warning if `values`, which a function reads, are different on engines."""
        self.watches.pop(digest, None)
        called = (k for k in walk(function, is_carried=True) if type(k) is FunctionType)
        self.run_on_engines.update((k.__module__, k.__qualname__) for k in called)
        self.run_on_engines.update(functions_among(values))
        constants = constants_among(values, self.run_on_engines)
        if watches := _watches_for(constants):
            self.watches.put(digest, watches)
        return check_constants(name_of(function), constants)


def values_read_by(function: object) -> Iterator[ModuleValue]:
    """Yield what a function and its helpers read from modules, and what is not sent along."""
    seen: set[int] = set()
    sent = (each for each in walk(function) if type(each) is FunctionType)
    helpers = (each for each in sent if is_own(each.__module__))
    owner = function.__self__ if type(function) is MethodType else function
    kinds = [type(owner)] if is_own(type(owner).__module__) else []
    waiting: list[tuple[object, frozenset[str]]] = [
        (each, frozenset()) for each in (*helpers, *kinds, function)
    ]
    while waiting:
        found, readers = waiting.pop()
        if id(found) in seen:
            continue
        seen.add(id(found))
        if isinstance(found, type):
            for name, value in list(vars(found).items()):
                methods = [m for m in walk(value, is_carried=True) if type(m) is FunctionType]
                if methods:
                    waiting += ((method, readers) for method in methods)
                elif has_variables(found):
                    where = f"{found.__qualname__}.{name}"
                    yield ModuleValue(found.__module__, where, value, readers)
        elif isinstance(found, FunctionType):
            for each in named_in(found, readers):
                is_code = isinstance(each.value, FunctionType | type)
                if is_code and is_own(each.value.__module__):
                    waiting.append((each.value, each.readers))
                yield each


def has_variables(kind: type) -> bool:
    """Return whether the attributes of a class count as variables of its module."""
    return kind.__module__ not in MAIN_MODULES and not issubclass(kind, enum.Enum)


def named_in(function: FunctionType, readers: frozenset[str]) -> Iterator[ModuleValue]:
    """Yield the variables of modules that a function itself names, and the script's code."""
    home = function.__globals__.get("__name__") or ""
    if is_importable(function):
        readers = readers | {home}
    namespace = globals_of(function) if is_own(home) else function.__globals__
    facts = facts_of(function.__code__)
    modules = [(each, True) for each in _imported_by(function)]
    for name in facts.global_names:
        value = namespace.get(name)
        if isinstance(value, ModuleType):
            modules.append((value, False))
        elif home not in MAIN_MODULES or isinstance(value, FunctionType | type):
            yield ModuleValue(home, name, value, readers)
    for module, is_imported in modules:  # the loop appends submodules
        if not is_own(module.__name__):
            continue
        for name in facts.words & vars(module).keys():
            value = vars(module)[name]
            yield ModuleValue(module.__name__, name, value, readers, is_imported)
            if isinstance(value, ModuleType) and (value, is_imported) not in modules:
                modules.append((value, is_imported))


def _imported_by(function: FunctionType) -> list[ModuleType]:
    """Return the modules that a function itself may import, if the program has them, too."""
    facts = facts_of(function.__code__)
    names = [*facts.imports, *(each.lstrip(".") for each in facts.members)]
    # The facts do not tell whether an import is relative.
    parts = (function.__globals__.get("__package__") or "").split(".")
    full = (".".join([*parts[:end], name]) for name in names for end in range(len(parts) + 1))
    return [each for each in map(sys.modules.get, full) if isinstance(each, ModuleType)]


def constants_among(
    values: Iterable[ModuleValue],
    run_there: Container[FunctionName],
    *,
    knows_methods: bool = False,
) -> list[ModuleConstant]:
    """Return the variables that have the values of their import on engines.

    Parameters
    ----------
    run_there
        Functions that engines run, which may set variables there.
    knows_methods
        Whether these include the methods of objects, so that others run only in the program.
    """
    found = []
    changes = functools.cache(lambda: changes_of_script(run_there, knows_methods=knows_methods))
    for each in map(_at_home, values):
        constant = _constants_of(each.module).get(each.name)
        setters = constant.setters if isinstance(constant, Literal) else ()
        is_set_there = any((each.module, setter) in run_there for setter in setters)
        if is_set_there or each.module not in user_modules.current().sources:
            continue
        fits = constant is None or constant.fits(each.value)
        if fits and not isinstance(constant, Literal) and not isinstance(each.value, type):
            key = () if isinstance(each.value, _SHARED) else (id(each.value),)
            fits = changes().isdisjoint([(each.module, each.name), *key])
        if each.is_imported or _importing(each):
            found.append(ModuleConstant(each, constant, fits))
    return found


def functions_among(values: Iterable[ModuleValue]) -> Iterator[FunctionName]:
    """Yield the functions of the user's modules."""
    for _, _, value, *_ in values:
        if isinstance(value, FunctionType) and is_own(value.__module__):
            yield value.__module__, value.__qualname__


def _at_home(value: ModuleValue) -> ModuleValue:
    """Return the variable in another user module from which an object was imported."""
    if isinstance(value.value, _SHARED) or value.name in _constants_of(value.module):
        return value
    for module in user_modules.current().sources:
        if vars(sys.modules.get(module, object)).get(value.name, MISSING) is value.value:
            return value._replace(module=module)
    return value


def _importing(value: ModuleValue) -> list[str]:
    """Return the modules that engines import to read this value; none if it is sent."""
    modules = {value.module, *value.readers}
    return sorted(
        each for each in modules if each not in MAIN_MODULES and not goes_by_value(each)
    )


def check_constants(function_name: str, constants: Iterable[ModuleConstant]) -> Iterator[str]:
    """Yield a warning about constants of modules that have another value on engines."""
    changed = [k for k in constants if not (k.fits or inherited.has_variable(*k.read[:3]))]
    if not changed:
        return
    is_forked = bool(inherited.receiver())
    before = "as it was when the pool started" if is_forked else "as the import sets it"
    facts = (
        f"{read.module}.{read.name} is {before if is_forked or not constant else constant.text}"
        for read, constant, *_ in changed
    )
    there = ", ".join(dict.fromkeys(facts))
    modules = dict.fromkeys(name for each in changed for name in _importing(each.read))
    calls = "; ".join(f"cloudpickle.register_pickle_by_value({name})" for name in modules)
    is_imported = any(each.read.is_imported for each in changed)
    other_way = "" if is_imported else f", or let the code go by value: {calls}"
    yield (
        f"{function_name} uses what your program has changed in a module. Engines do not see"
        f" this, because they have their own copy of it: there, {there}. Pass the values"
        f" as arguments instead{other_way}"
    )


def _watches_for(constants: Iterable[ModuleConstant]) -> list[Watch]:
    watches, cell_count = {}, len(cells())
    for (module, name, value, *_), constant, fits in constants:
        if isinstance(constant, Literal) or (cell_count and not callable(value)):
            atom = value if isinstance(value, _SHARED) else None
            watch = Watch(module, name, id(value), atom, constant, fits, cell_count)
            watches[module, name] = watch
    return list(itertools.islice(watches.values(), WATCHED_COUNT_MAX))


def _constants_of(module: str) -> Mapping[str, Constant]:
    own = user_modules.current()
    return _constants_among(own, module) if module in own.sources else {}


@functools.lru_cache(maxsize=256)
def _constants_among(own: UserModules, module: str) -> Mapping[str, Constant]:
    text = own.sources[module].text or ""
    # Engines may import the modules that change it, too.
    own_name = module.rpartition(".")[2]
    others = [each.text or "" for name, each in own.sources.items() if name != module]
    others = [other for other in others if own_name in other]
    changed = frozenset[str]().union(*(changed_in(each, by_import=True) for each in others))
    used = used_by_import(text).union(*map(used_by_import, others))
    found: dict[str, Constant] = {
        name: setting
        for name, setting in settings_in(text).items()
        if used.isdisjoint(setting.setters)
    }
    found |= {
        name: constant
        for name, constant in constants_in(text).items()
        if changed_in(text).isdisjoint(name.split("."))
    }
    return {
        name: constant
        for name, constant in found.items()
        if changed.isdisjoint(name.split("."))
    }


# -- what a script or notebook changes in them, by its source --------------------------


def changes_of_script(
    run_there: Container[FunctionName], *, knows_methods: bool
) -> set[Change]:
    """Return what the script may change, unless these functions change it on engines, too."""
    names = script_globals()
    texts = script_texts()
    here, there = set[Change](), set[Change]()
    for owner, path, is_changed in {use for text in texts for use in _uses_in(text)}:
        found = there if (names.get("__name__"), owner) in run_there else here
        value: Any = names.get(path[0])
        variable = ("", "")
        for name in path[1:]:
            if knows_methods and found is here:
                here.update(_changes_by_method(value, name, run_there))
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


def _changes_by_method(
    owner: Any,  # noqa: ANN401 - any object
    name: str,
    run_there: Container[FunctionName],
) -> Iterator[Change]:
    """Yield what ``owner.name(...)`` may change in an object or class of the user."""
    kind = owner if issubclass(type(owner), type) else type(owner)
    method: Any = inspect.getattr_static(kind, name, None)
    method = method.__func__ if type(method) in (classmethod, staticmethod) else method
    if type(method) is not FunctionType or not is_own(method.__module__):
        return
    if (method.__module__, method.__qualname__) not in run_there:
        facts = facts_of(method.__code__)
        for each in facts.bound_attributes | facts.changed_attributes:
            yield (
                (kind.__module__, f"{kind.__qualname__}.{each}") if owner is kind else id(owner)
            )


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
