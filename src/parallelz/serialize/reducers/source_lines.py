"""Sends source lines with functions, so that tracebacks elsewhere can show them."""

from __future__ import annotations

import linecache
from types import CodeType, FunctionType


def source_of(function: FunctionType) -> tuple[str, int, str]:
    """Return the file name of a function, the number of its first line, and its lines."""
    code = function.__code__
    lines = linecache.getlines(code.co_filename, function.__globals__)
    first = code.co_firstlineno
    return (code.co_filename, first, "".join(lines[first - 1 : _last_line(code)]))


def _last_line(code: CodeType) -> int:
    last = max((line for _, _, line in code.co_lines() if line is not None), default=0)
    inner = [_last_line(const) for const in code.co_consts if isinstance(const, CodeType)]
    return max([last, *inner])


def show_source(filename: str, first: int, text: str) -> None:
    """Make tracebacks show these lines, even if there is another file with this name here."""
    if not text:
        return
    lines = list(linecache.getlines(filename))
    new = text.splitlines(keepends=True)
    lines += ["\n"] * (first - 1 + len(new) - len(lines))
    lines[first - 1 : first - 1 + len(new)] = new
    # Without a modification time, `linecache.checkcache` keeps the entry.
    linecache.cache[filename] = (sum(map(len, lines)), None, lines, filename)
