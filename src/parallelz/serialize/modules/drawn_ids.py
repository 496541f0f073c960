"""Guesses whether an import draws an *id*: a single number, or a short text.

An id may name a scratch file or seed a generator, so each worker needs its own. Other draws are
data, such as weights or a split, which all workers must share.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Mapping
from functools import lru_cache
from types import ModuleType
from typing import Any

from parallelz.serialize.modules.import_code import (
    DRAWS,
    Texts,
    called_by,
    definitions_in,
    makes_text,
    reached,
)

_ARGUMENTS_MAX = {"random": 0, "randint": 2, "randrange": 3, "getrandbits": 1, "randbytes": 1}
"""The functions that draw a single id; a further argument is numpy's `size`."""

_IN_IDS = {*DRAWS, *_ARGUMENTS_MAX, "sample", "uniform", "rand"}
_CALL = re.compile(rf"\b({'|'.join(_IN_IDS)})\(")  # to parse each module would be slow
_LOOPS = (ast.For, ast.ListComp, ast.DictComp, ast.GeneratorExp)
_NAME_LENGTH_MAX = 255


@lru_cache(maxsize=1)
def generators_of_ids(texts: Texts, drawing: tuple[str, ...]) -> frozenset[str]:
    """Return the global generators from which the imports of the modules `drawing` take ids."""
    if not any(_CALL.search(text) for _, text in texts):
        return frozenset()
    imports, functions = definitions_in(
        tuple((name, text) for name, text in texts if name in drawing or _CALL.search(text))
    )
    starts = {k: [each for each in imports.get(k, ()) if not _is_data(*each)] for k in drawing}
    found, in_loops, in_ids = set[str](), set[ast.AST](), set[ast.AST]()
    for _, variables, node in reached(starts, functions):
        if isinstance(node, _LOOPS):
            in_loops.update(ast.walk(node))
        elif makes_text(node) or called_by(node) == "int":
            in_ids.update(ast.walk(node))
        elif isinstance(node, ast.Call) and (
            (node in in_ids and called_by(node) in _IN_IDS)
            or (node not in in_loops and _draws_one(node))
        ):
            found.add(_generator_of(node, variables))
    return frozenset(found - {""})


def _is_data(variables: Mapping[str, Any], statement: ast.AST) -> bool:
    """Return whether this has assigned a list, or a long text such as a sequence of bases."""
    match statement:
        case ast.Assign([ast.Name(name)]):
            kind = type(variables.get(name))
            return kind is list or (kind is str and len(variables[name]) > _NAME_LENGTH_MAX)
        case _:
            return False


def _draws_one(call: ast.Call) -> bool:
    has_size = any(each.arg == "size" for each in call.keywords)
    return not has_size and len(call.args) <= _ARGUMENTS_MAX.get(called_by(call), -1)


def _generator_of(call: ast.Call, variables: Mapping[str, Any]) -> str:
    """Return its name in `system.imports.draws`; "" for torch's, and for an object's own."""
    word, dot, _ = ast.unparse(call.func).partition(".")
    first = variables.get(word)
    if dot:  # a function's own import is in no variable
        home = first.__name__ if type(first) is ModuleType else word
    else:
        home = getattr(first, "__module__", None) or "random"
    return "numpy.random" if home.startswith("numpy") else home if home == "random" else ""
