"""Finds the global names that code assigns or changes in place, without running it."""

from __future__ import annotations

import dis
import functools
import re
import warnings
from collections.abc import Iterable, Iterator
from itertools import pairwise
from types import CodeType, FunctionType
from typing import NamedTuple

from parallelz.serialize.inspection import global_names

_LOADS = ("LOAD_GLOBAL", "LOAD_NAME")
_CHANGING_METHODS = frozenset(["add", "append", "extend", "insert", "setdefault", "update"])
_STORING = ("update", "setattr")
_KEYS_MAX = 1000
_IPYTHON_LINE = re.compile(r"^([ \t]*)(?:([\w, ]+=[ \t]*)?[%!].*)$", re.MULTILINE)


class Assigned(NamedTuple):
    """Global names that code sets."""

    bound: frozenset[str] = frozenset()  # as in ``x = 1``
    changed: frozenset[str] = frozenset()  # as in ``x["a"] = 1``

    def union(self, other: Assigned) -> Assigned:
        """Return the names of both."""
        return Assigned(self.bound | other.bound, self.changed | other.changed)


def assigned_by_cell(text: str) -> Assigned:
    """Return the names that a cell sets, except by imports. It may contain magics."""
    with warnings.catch_warnings(action="ignore"):  # the engine gives them
        for source in (text, _IPYTHON_LINE.sub(r"\1\2None", text)):
            try:
                return _assigned(compile(source, "<cell>", "exec"), "STORE_NAME")
            except (SyntaxError, ValueError, RecursionError):
                continue
    return Assigned()


def assigned_by_function(function: FunctionType) -> Assigned:
    """Return the names that a function sets, also through helpers of its module."""
    found, home = Assigned(), function.__globals__
    waiting, seen = [function.__code__], set[CodeType]()
    while waiting:
        code = waiting.pop()
        if code not in seen:
            seen.add(code)
            found = found.union(assigned_by_code(code))
            waiting += (
                helper.__code__
                for helper in map(home.get, global_names(code))
                if type(helper) is FunctionType and helper.__globals__ is home
            )
    return found


@functools.lru_cache(maxsize=1024)
def assigned_by_code(code: CodeType) -> Assigned:
    """Return the names that the code of a function sets itself."""
    return _assigned(code, "STORE_GLOBAL")


def _assigned(code: CodeType, store: str) -> Assigned:
    steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    bound = (
        step.argval
        for before, step in pairwise(steps)
        if step.opname in (store, "STORE_GLOBAL") and not before.opname.startswith("IMPORT_")
    )
    return Assigned(frozenset(bound), frozenset(_changed(steps)))


def assigned_in_namespace(code: CodeType, arguments: Iterable[object]) -> Assigned:
    """Guess the names that a function sets in ``globals()``, or in a namespace that it gets.

    These are the attributes that it assigns, and, if it stores items, the strings and keys in
    its code and its arguments.
    """
    steps = list(dis.get_instructions(code))
    names = {step.argval for step in steps if step.opname == "STORE_ATTR"}
    if any(step.opname == "STORE_SUBSCR" or step.argval in _STORING for step in steps):
        for each in (*code.co_consts, *arguments):
            is_collection = type(each) in (dict, tuple) and len(each) <= _KEYS_MAX  # type: ignore[arg-type]
            keys: Iterable[object] = each if is_collection else [each]  # type: ignore[assignment]
            names.update(key for key in keys if type(key) is str and key.isidentifier())
    return Assigned(frozenset(names))


def attributes_set_by(code: CodeType) -> set[str]:
    """Return ``a`` for ``x.a = ...``, ``x.a[key] = ...`` and ``x.a.update(...)``."""
    steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    stored = {step.argval for step in steps if step.opname == "STORE_ATTR"}
    return stored.union(_changed(steps, (*_LOADS, "LOAD_ATTR")))


def _changed(steps: list[dis.Instruction], loads: tuple[str, ...] = _LOADS) -> Iterator[str]:
    """Yield ``x`` for ``x.a = ...``, ``x[a] = ...`` and ``x.update(...)``."""
    for step, second, third in zip(steps, steps[1:], steps[2:], strict=False):
        if step.opname in loads and (
            second.opname == "STORE_ATTR"
            or (second.opname.startswith("LOAD_") and third.opname == "STORE_SUBSCR")
            or (
                second.opname in ("LOAD_METHOD", "LOAD_ATTR")
                and second.argval in _CHANGING_METHODS
            )
        ):
            yield step.argval
