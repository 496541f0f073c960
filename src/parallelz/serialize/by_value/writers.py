"""Finds the functions that may mutate global variables, and their helpers.

The state that they leave in a variable on an engine, such as a table of results, becomes stale
as soon as the user redefines one of them.
"""

from __future__ import annotations

import dis
import functools
from collections.abc import Iterable
from types import CodeType, FunctionType

from parallelz.serialize.inspection import words_of

_STORING = frozenset(["STORE_SUBSCR", "DELETE_SUBSCR", "STORE_ATTR", "DELETE_ATTR"])
_CHANGING = frozenset(["add", "append", "extend", "insert", "setdefault", "update"])
"""Methods of containers that store something in them."""


def writers_among(functions: Iterable[FunctionType]) -> dict[str, set[CodeType]]:
    """Return the code of a function and its helpers by name; nothing if none of them writes."""
    found: dict[str, set[CodeType]] = {}
    for function in functions:
        found.setdefault(function.__qualname__, set()).add(function.__code__)
    return found if any(_may_write(code) for each in found.values() for code in each) else {}


@functools.lru_cache(maxsize=1024)
def _may_write(code: CodeType) -> bool:
    return (
        not _CHANGING.isdisjoint(words_of(code))
        or any(step.opname in _STORING for step in dis.get_instructions(code))
        or any(_may_write(each) for each in code.co_consts if isinstance(each, CodeType))
    )
