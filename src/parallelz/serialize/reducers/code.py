"""Pickles compiled code, which only the version of Python that compiled it can run.

Another version would not notice: it would crash, or compute something else.
"""

from __future__ import annotations

import functools
import linecache
import marshal
import sys
from types import CodeType, FunctionType

from parallelz.errors import UnmetDependency

PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"


def reduce_code(code: CodeType) -> tuple[object, ...]:
    """Return the reduce tuple of a code object.

    cloudpickle would drop the file name, and with it the source lines.
    """
    return (_load_code, (PYTHON, _marshalled(code, code.co_filename)))


@functools.lru_cache(maxsize=1024)
def _marshalled(code: CodeType, filename: str) -> bytes:
    # Marshalling again may give different bytes and so another digest. The file name is part of
    # the cache's key, because code from different files can compare equal.
    assert code.co_filename == filename
    return marshal.dumps(code)


def _load_code(python: str, marshalled: bytes) -> CodeType:
    check_python(python)
    code: CodeType = marshal.loads(marshalled)
    return code


def check_python(version: str) -> None:
    """Check that this process can run code that this version of Python has compiled.

    Raises
    ------
    UnmetDependency
        If it cannot. On an engine, the task then moves to one that can.
    """
    if version != PYTHON:
        raise UnmetDependency(
            f"Python {version} compiled this function or class, and Python {PYTHON} cannot run"
            " it. Use the same version in your program and on the engines, or define it in a"
            " module of your own, which is sent as source"
        )


# -- source lines, so that tracebacks elsewhere can show them --------------------------


def source_of(function: FunctionType) -> tuple[str, int, str]:
    """Return the file name of a function, the number of its first line, and its source."""
    code = function.__code__
    lines = linecache.getlines(code.co_filename, function.__globals__)
    first = code.co_firstlineno
    return (code.co_filename, first, "".join(lines[first - 1 : _last_line(code)]))


def _last_line(code: CodeType) -> int:
    last = max((line for _, _, line in code.co_lines() if line is not None), default=0)
    inner = [_last_line(const) for const in code.co_consts if isinstance(const, CodeType)]
    return max([last, *inner])


def show_source(filename: str, first: int, text: str) -> None:
    """Make tracebacks show the source that came with an unpickled function.

    The engine may lack that file, or have another one with this name.
    """
    if not text:
        return
    lines = list(linecache.getlines(filename))
    new = text.splitlines(keepends=True)
    lines += ["\n"] * (first - 1 + len(new) - len(lines))
    lines[first - 1 : first - 1 + len(new)] = new
    # Without a modification time, `linecache.checkcache` keeps the entry.
    linecache.cache[filename] = (sum(map(len, lines)), None, lines, filename)
