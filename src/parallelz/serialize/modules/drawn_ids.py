"""Guesses whether an import draws an *id*, such as a single number or a short text.

An id may name a scratch file or seed a generator, so each worker needs its own. All workers
must share *data*, such as weights or a split. Names have too many spellings to list, so a draw
counts as an id unless it asks for an array, or its statement has left data in a variable.
"""

from __future__ import annotations

import ast
import builtins
import re
from collections.abc import Mapping
from functools import lru_cache
from types import ModuleType
from typing import Any

from parallelz.serialize.modules.import_code import Texts, called_by, definitions_in, reached
from parallelz.system.python.named_classes import imported

_ARGUMENTS_MAX = {
    **dict.fromkeys(("random", "rand"), 0),
    **dict.fromkeys(("bytes", "choice", "getrandbits", "randbytes"), 1),
    **dict.fromkeys(("choices", "randint", "sample", "uniform"), 2),
    "randrange": 3,
}
"""The functions that may draw an id. A further argument is the `size` of an array."""

_CALL = re.compile(rf"\b({'|'.join(_ARGUMENTS_MAX)})\(")  # to parse each module would be slow
_NAME_LENGTH_MAX = 255


@lru_cache(maxsize=1)
def generators_of_ids(texts: Texts, drawing: tuple[str, ...]) -> frozenset[str]:
    """Return the global generators from which the imports of the modules `drawing` take ids."""
    if not any(_CALL.search(text) for _, text in texts):
        return frozenset()
    imports, functions = definitions_in(
        tuple((name, text) for name, text in texts if name in drawing or _CALL.search(text))
    )
    starts = {
        k: [each for each in imports.get(k, ()) if not _sets_data(*each)] for k in drawing
    }
    found = {
        _generator_of(node, variables)
        for _, variables, node in reached(starts, functions)
        if isinstance(node, ast.Call)
        and len(node.args) <= _ARGUMENTS_MAX.get(called_by(node), -1)
        and all(each.arg != "size" for each in node.keywords)
    }
    return frozenset(found - {""})


def _sets_data(variables: Mapping[str, Any], statement: ast.AST) -> bool:
    match statement:
        case ast.Assign(value=ast.List()):  # such as a command line
            return False
        case ast.Assign([target]) | ast.AnnAssign(target):
            targets = target.elts if isinstance(target, ast.Tuple) else [target]
            return all(_is_data(variables.get(getattr(k, "id", ""))) for k in targets)
        case _:
            return False


def _is_data(value: Any) -> bool:  # noqa: ANN401 - any object
    if type(value) is str:
        return len(value) > _NAME_LENGTH_MAX
    if type(value) in (list, set):  # but not the letters of a name
        return not all(type(each) is str and len(each) == 1 for each in value)
    return issubclass(type(value), imported("numpy.ndarray", "pandas.DataFrame"))


def _generator_of(call: ast.Call, variables: Mapping[str, Any]) -> str:
    """Return its name in `system.imports.draws`; "" for torch's, and for an object's own."""
    word, dot, _ = ast.unparse(call.func).partition(".")
    first = variables.get(word, vars(builtins).get(word))
    if dot:  # a function's own import is in no variable
        home = first.__name__ if type(first) is ModuleType else word
    else:
        home = getattr(first, "__module__", None) or "random"
    return "numpy.random" if home.startswith("numpy") else home if home == "random" else ""
