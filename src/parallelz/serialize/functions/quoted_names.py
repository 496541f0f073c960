"""Finds the global variables that libraries look up for a string, as in ``"x < @limit"``.

A rule applies only to code that uses its library, because most words in strings name nothing.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Set
from types import CodeType, FunctionType

IN_SCRIPT = re.compile(r"__main__[.:](\w+)")
"""An entry point in the script."""

_NAME = re.compile(r"(?<![\w.])[^\W\d]\w*")
_MARKED = re.compile(r"@(\w+)")
_SELECTED = re.compile(r"\b(?:from|join)\s+\"?(\w+)", re.IGNORECASE)
_EXPRESSION = re.compile(r"[-+*/%<>&|~]|[=!]=|\w\(")
_FORMULA = re.compile(r"~(?!/)|\w\(| \+ ")
_READ_FORMULAS = frozenset(["patsy", "formulaic", "formulae"])
_READ_SQL = frozenset(["duckdb", "_duckdb", "pandasql"])
PACKAGES = {*_READ_FORMULAS, *_READ_SQL, "numexpr", "polars"}
"""All that `QuotedNames` asks about."""


class QuotedNames:
    """Finds the variables that strings such as ``"x < @limit"`` name in a function.

    `words` are the identifiers in the function's code, and `packages` those that it uses. They
    decide which kinds of strings count: queries, formulas, expressions or SQL.
    """

    def __init__(self, words: Set[str], packages: Set[str]) -> None:
        self._naming = [IN_SCRIPT]  # their group is a name
        self._evaluated = []  # they tell strings in which any word may be one
        if "query" in words or "eval" in words:
            self._naming.append(_MARKED)
        if "numexpr" in packages or ("eval" in words and words & {"pd", "pandas"}):
            self._evaluated.append(_EXPRESSION)
        if packages & _READ_FORMULAS:
            self._evaluated.append(_FORMULA)
        self._has_sql = bool(packages & _READ_SQL) or (
            "polars" in packages and bool(words & {"sql", "SQLContext"})
        )
        if self._has_sql:
            self._naming.append(_SELECTED)

    def candidates(self, texts: Iterable[str]) -> list[str]:
        """Return those of a function's strings that are worth searching for globals."""
        if self._evaluated or self._naming != [IN_SCRIPT]:
            return [*texts]
        return [text for text in texts if "__main__" in text]

    def in_text(self, text: str, namespace: Mapping[str, object]) -> set[str]:
        """Return the names of the variables in `namespace` that a string may refer to."""
        names = {name for pattern in self._naming for name in pattern.findall(text)}
        if any(pattern.search(text) for pattern in self._evaluated):
            names.update(_NAME.findall(text))
        elif self._has_sql:
            names.update(name for name in _NAME.findall(text) if _is_table(namespace.get(name)))
        return {name for name in names if name in namespace}


def strings_of(function: FunctionType) -> list[str]:
    """Return the string constants of a function, also in tuples, but not its docstring."""
    return [text for text in _strings_in(function.__code__) if text != function.__doc__]


def _strings_in(constant: object) -> Iterator[str]:
    if isinstance(constant, str):
        yield constant
    elif isinstance(constant, CodeType):
        yield from _strings_in(constant.co_consts)
    elif isinstance(constant, tuple | frozenset):
        for each in constant:
            yield from _strings_in(each)


def _is_table(value: object) -> bool:
    return hasattr(type(value), "columns") or hasattr(type(value), "to_table")
