"""Pickles compiled code, which only the version of Python that compiled it can run.

Another version would not notice: it would crash, or compute something else.
"""

from __future__ import annotations

import functools
import marshal
import sys
from types import CodeType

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
