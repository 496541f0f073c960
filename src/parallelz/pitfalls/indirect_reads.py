"""Checks the variables of modules that a map reads through its objects and items.

In ``model.predict(x)``, no global name leads to the code of `predict`. Searching the data would
slow down each call of a view, so only `parallelz.map` and `imap` do that.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence, Set
from types import FunctionType

from parallelz.pitfalls import copied_rng, module_values
from parallelz.pitfalls.module_values import FunctionName, ModuleValue
from parallelz.pitfalls.object_parts import OBJECTS_MAX, attributes_of, items_of
from parallelz.serialize.by_value.walk import attributes_of_class, own_parts, variables_of, walk
from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.functions.cache import name_of
from parallelz.serialize.modules.user_modules import is_own
from parallelz.serialize.reducers.table import MAIN_MODULES

_CONSTRUCTORS = frozenset(["__new__", "__init__", "__post_init__", "__init_subclass__"])


def check(
    function: Callable[..., object],
    rows: Sequence[Sequence[object]],
    *,
    run_there: Set[FunctionName],
    is_seeded: bool,
    are_forks: bool,
) -> Iterator[str]:
    """Yield the warnings that `values_read_by` misses, given the arguments of some calls."""
    reached = _Reached((*rows, function))
    direct = {*map(_key_of, module_values.values_read_by(function))}
    values = [each for each in reached.values() if _key_of(each) not in direct]
    name, functions = name_of(function), tuple(reached.functions)
    generators = copied_rng.never_renewed(values, functions)
    yield from copied_rng.check_module_values(name, generators)
    if is_seeded or are_forks:
        yield from copied_rng.check_unseeded(generators, are_forks=are_forks)
    if not are_forks:
        run_there = run_there | {(each.__module__, each.__qualname__) for each in functions}
        constants = module_values.constants_among(values, run_there)
        yield from module_values.check_constants(name, constants)


def _key_of(value: ModuleValue) -> object:
    return value.module, value.name, bool(value.readers)


class _Reached:
    """The user's code that a call may run.

    A member of a class counts if that code names it, or if Python or a library may call it.
    An object's constructor has run in the program, so it counts only if the code has the class.
    """

    def __init__(self, roots: tuple[object, ...]) -> None:
        self.functions: dict[FunctionType, list[ModuleValue]] = {}
        self._words: set[str] = set()
        self._is_called: dict[type, bool] = {}
        self._members: dict[tuple[type, str], object] = {}
        self._searched: set[int] = set()
        while roots:  # one level of data at a time, so that the limit cuts off the deepest
            self._parts: list[object] = []
            for _ in walk(roots, self._note_object, inside=self._used_by):
                pass
            roots = (*self._parts, *self._new_members())

    def values(self) -> Iterator[ModuleValue]:
        """Yield what the code reads from modules and from their classes."""
        # Any of these modules may be on the way to a variable.
        readers = frozenset(each.__globals__["__name__"] for each in self.functions)
        for function, values in self.functions.items():
            is_of_script = function.__globals__["__name__"] in MAIN_MODULES
            yield from (k if is_of_script else k._replace(readers=readers) for k in values)
        for (kind, name), value in self._members.items():
            if module_values.has_variables(kind):
                where = f"{kind.__qualname__}.{name}"
                yield ModuleValue(kind.__module__, where, value, readers)

    def _note_object(self, value: object) -> list[object]:
        self._is_called.setdefault(type(value), False)
        if len(self._searched) < OBJECTS_MAX and id(value) not in self._searched:
            self._searched.add(id(value))
            self._parts += (*attributes_of(value).values(), *items_of(value))
        return []

    def _used_by(self, code: object) -> list[object]:
        if isinstance(code, type):
            self._is_called[code] = True
        if type(code) is not FunctionType or code in self.functions:
            return []
        if not is_own(code.__globals__.get("__name__")):
            return own_parts(code)  # as in a library's decorator
        self._words |= facts_of(code.__code__).words
        values = self.functions[code] = [*module_values.named_in(code, frozenset())]
        names = variables_of(code) | copied_rng.values_of(code)
        names.pop("__class__", None)  # `super()` has it, but does not call it
        return [*names.values(), *(each.value for each in values)]

    def _new_members(self) -> Iterator[object]:
        for kind, is_called in self._is_called.items():
            own = [base for base in kind.__mro__ if is_own(base.__module__)]
            packages = {k.__module__.partition(".")[0] for k in kind.__mro__ if k not in own}
            extends_library = not packages <= sys.stdlib_module_names
            for base in own:
                for name, member in attributes_of_class(base).items():
                    if name in _CONSTRUCTORS:
                        counts = is_called
                    else:
                        counts = extends_library or name in self._words or name.endswith("__")
                    if counts and (base, name) not in self._members:
                        self._members[base, name] = member
                        yield member
