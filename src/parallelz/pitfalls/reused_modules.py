"""Warns if a second pool may compute with what a module has kept from the first one.

An engine undoes what the initializer of a pool has changed, but not what tasks have derived
from that, such as a model that a module loads on first use.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import cached_property
from types import FunctionType, ModuleType
from typing import Any

from parallelz.ids import Digest
from parallelz.pitfalls.surroundings import VARIABLES, parts_set_by
from parallelz.serialize.by_value.walk import attributes_of_class, helpers_of, sent_with, walk
from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.modules import user_modules
from parallelz.serialize.reducers.decorated import CACHED

_READING_VARIABLES = frozenset(["environ", "getenv"])


class ReusedModules:
    """Warns if a second pool on the same engines may use data that the first has left there."""

    def __init__(self) -> None:
        self._states: dict[str, Digest] = {}  # by module: that of its latest initializer
        self._has_warned = False

    def check(self, name: str, initializer: object, state: Digest) -> Iterator[str]:
        """Yield a warning if a module may keep data from an earlier pool's initializer.

        `state` is a digest of the new initializer and its arguments. A client warns only once.
        """
        own = user_modules.current()
        reached = [*walk(initializer, inside=lambda k: [*sent_with(k), *helpers_of(k)])]
        undone = {each for each in reached if type(each) is FunctionType}
        words = set[str]().union(*map(_words_set_by, undone))
        modules = own.sources.keys() & map(_home_of, reached)
        if VARIABLES in parts_set_by(initializer):
            modules |= _naming_variables_of(undone)
            words |= _READING_VARIABLES
        changed = {each for each in modules if self._states.get(each, state) != state}
        self._states |= dict.fromkeys(modules, state)
        for module in () if self._has_warned else sorted(own.with_users(changed)):
            text = own.sources[module].text or ""
            if _reads_in_import(text, words) or _keeps_results(module, words, undone):
                self._has_warned = True
                yield (
                    f"the initializer {name} differs from that of an earlier pool on these"
                    f" engines, but they have imported {module} only once. If it keeps"
                    " something that it has loaded, tasks still use that. Let the initializer"
                    " load it, or use parallelz.Pool, which starts new workers"
                )
                return


def _home_of(code: object) -> str:
    return code.__name__ if isinstance(code, ModuleType) else getattr(code, "__module__", "")


def _naming_variables_of(functions: set[FunctionType]) -> set[str]:
    """Return the user's modules that may read environment variables that `functions` set.

    Any upper-case string in their code counts as a variable's name.
    """
    own = (each for each in functions if user_modules.is_own(each.__module__))
    names = [text for each in own for text in facts_of(each.__code__).texts if text.isupper()]
    return {
        module
        for module, source in user_modules.current().sources.items()
        if not names or any(name in (source.text or "") for name in names)
    }


def _words_set_by(function: FunctionType) -> set[str]:
    """Return the variables and attributes that a function may set, also through methods."""
    if not user_modules.is_own(function.__module__):
        return set()
    facts, names = facts_of(function.__code__), function.__globals__
    values = {name: names[name] for name in facts.global_names if name in names}
    data = (k for k, v in values.items() if not (callable(v) or isinstance(v, ModuleType)))
    return {*data, *facts.bound, *facts.bound_attributes, *facts.changed_attributes}


def _reads_in_import(text: str, words: set[str]) -> bool:
    """Return whether a module's import reads environment variables that an initializer may set.

    `text` is the module's source. `words` are the names that the initializer affects. They
    include ``environ`` if it sets environment variables.
    """
    if words.isdisjoint(_READING_VARIABLES):
        return False
    code = compile(text, "", "exec", dont_inherit=True)
    return not _READING_VARIABLES.isdisjoint(code.co_names)


def _keeps_results(module: str, words: set[str], undone: set[FunctionType]) -> bool:
    """Return whether a module may cache data that it derives from an initializer's values.

    `words` are the names that the initializer sets. `undone` are the initializer and its
    helpers, whose own assignments do not count, because the engine undoes them.
    """

    def inside(code: Any) -> list[object]:  # noqa: ANN401 - a function, class or module
        is_class = isinstance(code, type) and code.__module__ == module
        return [*attributes_of_class(code).values()] if is_class else helpers_of(code)

    for root in [*vars(sys.modules.get(module, object)).values()]:
        if not (type(root) in (FunctionType, CACHED) or issubclass(type(root), type)):
            continue
        reached = [*walk(root, inside=inside)] if root.__module__ == module else []
        functions = {each for each in reached if type(each) is FunctionType}
        is_memo = not {CACHED, cached_property}.isdisjoint(map(type, reached))
        if (is_memo or any(map(_assigns, functions - undone))) and any(
            words & facts_of(each.__code__).words for each in functions
        ):
            return True
    return False


def _assigns(function: FunctionType) -> bool:
    """Return whether a function may keep something in a global or in an attribute."""
    facts, names = facts_of(function.__code__), function.__globals__
    changed = [name for name in facts.changed if type(names.get(name)) is not ModuleType]
    attributes = facts.bound_attributes | facts.changed_attributes
    lazy = facts.bound.intersection(facts.global_names)  # ``if model is None: model = ...``
    return bool(lazy or changed or (attributes and function.__name__ != "__init__"))
