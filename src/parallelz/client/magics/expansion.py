"""Inserts local values into the code of a ``%px`` line."""

from __future__ import annotations

import ast
import re
from collections.abc import Mapping

_PARTS = re.compile(
    r"""
    \b(?:[fF][rR]?|[rR][fF])  # an f-string, whose braces belong to the engines
    (?:\"{3}.*?\"{3} | '{3}.*?'{3} | "(?:\\.|[^"\\])*" | '(?:\\.|[^'\\])*')
    | \$(?P<dollar>\$)
    | \$(?P<name>[^\W\d]\w*(?:\.[^\W\d]\w*)*)
    | \{(?P<expression>[^{}]+)\}
    """,
    re.VERBOSE | re.DOTALL,
)


def expanded(code: str, names: Mapping[str, object]) -> str:
    """Replace ``$name`` and ``{expression}`` by their values here, as IPython does for magics.

    Expressions that cannot be evaluated here are left unchanged. So are f-strings, sets and
    dictionaries, which IPython would change as well, because this is code and not the arguments
    of a command.
    """

    def value_of(part: re.Match[str]) -> str:
        if part["dollar"]:
            return "$"
        source = part["name"] or part["expression"]
        if source is None or not _refers_to_names(source):
            return part[0]
        try:
            return str(eval(source, dict(names)))
        except Exception:  # noqa: BLE001 - it may be meant for the engines
            return part[0]

    return _PARTS.sub(value_of, code)


def _refers_to_names(source: str) -> bool:
    """Return whether this is an expression with names, and not the items of a set."""
    try:
        expression = ast.parse(source.strip(), mode="eval").body
    except SyntaxError:
        return False
    is_set = isinstance(expression, ast.Tuple | ast.Starred)
    return not is_set and any(isinstance(node, ast.Name) for node in ast.walk(expression))
