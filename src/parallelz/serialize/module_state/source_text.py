"""Prepares the user's source for the guesses that search it, so that they see only code."""

from __future__ import annotations

import ast
import re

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
