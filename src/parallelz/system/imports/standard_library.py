"""Recognizes the files of the standard library, whichever links lead to them.

`sysconfig` derives its paths from ``sys.base_prefix``. With Homebrew, that is a link, while
Python imports from the link's target. So this module asks where `os` has come from.
"""

from __future__ import annotations

import os
from functools import cache, lru_cache

_FOLDER = os.path.dirname(os.__file__) + os.sep


def is_in_standard_library(file: str) -> bool:
    """Return whether a file is in the folder of the standard library, at any depth."""
    return file.startswith(_FOLDER) or _leads_there(os.path.dirname(file))


@lru_cache(maxsize=1024)
def _leads_there(folder: str) -> bool:
    try:
        return os.path.isabs(folder) and _resolved(folder).startswith(_target())
    except OSError, ValueError:  # the name of a code object's file may be any text
        return False


@cache
def _target() -> str:
    return _resolved(_FOLDER)


def _resolved(folder: str) -> str:
    return os.path.normcase(os.path.realpath(folder)) + os.sep
