"""Prepares the user's source for the guesses that search it, so that they see only code."""

from __future__ import annotations

import ast
import functools
import re
import warnings
from types import CodeType

from parallelz.serialize.bytecode import nested_in
from parallelz.serialize.modules.script import cells

_STRING = r"""(?:"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*')"""
_STRING_OR_COMMENT = re.compile(rf"({_STRING})|#.*")
_WRAPPED = re.compile(
    rf"get_ipython\(\)\.run_(?:cell_magic\('(?:time|capture)', {_STRING}|line_magic\('time')"
    rf", ({_STRING})\)"
)


def without_comments(text: str) -> str:
    """Return source without its comments and trailing spaces.

    Each line is read on its own, so the text may be any selection of lines. The result is only
    for searching, because a ``#`` in a string of several lines counts as a comment.
    """
    if "#" not in text:
        return text
    return "\n".join(map(str.rstrip, _STRING_OR_COMMENT.sub(r"\1", text).split("\n")))


@functools.lru_cache(maxsize=1024)
def with_timed_code(text: str) -> str:
    """Return a cell with its timed code, unless that is invalid, as a magic's option is."""
    code = unwrapped(text) if cells() else text
    return code if code == text or codes_in(code) else text


@functools.lru_cache(maxsize=1024)
def codes_in(text: str) -> list[CodeType]:
    """Compile a script or cell; return its code object and those of all functions in it.

    A cell with a syntax error gives an empty list.
    """
    try:
        with warnings.catch_warnings(action="ignore"):  # running it has given them
            code = compile(text, "", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT, dont_inherit=True)
    except SyntaxError, ValueError:  # a cell that has failed
        return []
    return [*nested_in(code)]


def unwrapped(cell: str) -> str:
    """Return a cell with the code that IPython has turned into a string, as for ``%%time``.

    `cell` is from IPython's history, where magics are calls. Functions keep the line numbers
    with which IPython has compiled them.
    """
    return _WRAPPED.sub(_code_of_magic, cell)


def _code_of_magic(call: re.Match[str]) -> str:
    from IPython.core.inputtransformer2 import TransformerManager

    # The code may have magics of its own, or a line such as ``!ls``.
    manager = TransformerManager()  # type: ignore[no-untyped-call]
    try:
        code = manager.transform_cell(ast.literal_eval(call[1]))
    except SyntaxError:  # the history also has the cells that have failed
        return call[0]
    return unwrapped(code).rstrip("\n")
