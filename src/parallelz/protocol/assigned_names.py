"""Finds the global names that code assigns or changes in place, without running it."""

from __future__ import annotations

import dis
import functools
import re
import warnings
from collections.abc import Iterator
from itertools import pairwise
from types import CodeType, FunctionType
from typing import NamedTuple

from parallelz.protocol.pickling import global_names

_LOADS = ("LOAD_GLOBAL", "LOAD_NAME")
_CHANGING_METHODS = frozenset(["add", "append", "extend", "insert", "setdefault", "update"])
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
    found = Assigned(frozenset(bound), frozenset(_changed(steps)))
    if "globals" in code.co_names:  # as in ``globals()["x"] = 1``
        texts = (each for each in code.co_consts if isinstance(each, str))
        found = found.union(Assigned(frozenset(filter(str.isidentifier, texts))))
    return found


def _changed(steps: list[dis.Instruction]) -> Iterator[str]:
    """Yield ``x`` for ``x.a = ...``, ``x[a] = ...`` and ``x.update(...)``."""
    for step, second, third in zip(steps, steps[1:], steps[2:], strict=False):
        if step.opname in _LOADS and (
            second.opname == "STORE_ATTR"
            or (second.opname.startswith("LOAD_") and third.opname == "STORE_SUBSCR")
            or (
                second.opname in ("LOAD_METHOD", "LOAD_ATTR")
                and second.argval in _CHANGING_METHODS
            )
        ):
            yield step.argval
