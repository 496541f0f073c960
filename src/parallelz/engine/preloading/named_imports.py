"""Refuses to preload a module of the user's that reads the command line.

The program's `sys.argv` arrives with its first task. An earlier import would see the engine's,
and the module would silently use its defaults.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable
from traceback import walk_stack
from typing import Any

from parallelz.serialize.modules.files import is_own_file


def import_named(name: str) -> None:
    """Import a module that the user has named in `preload`, before any task runs.

    Raises
    ------
    ImportError
        If one of the user's files reads `sys.argv` meanwhile, even if it then exits.
    """
    original, arguments = sys.argv, _Arguments(sys.argv)
    sys.argv = arguments
    try:
        importlib.import_module(name)
    finally:
        sys.argv, arguments.is_importing = original, False
        if arguments.reader:
            raise ImportError(
                f"{arguments.reader} reads sys.argv when it is imported, but your program's"
                " command line arrives only with its tasks. Remove the module from preload"
            )


def _reading(method: Callable[..., object]) -> Callable[..., Any]:
    def read(arguments: _Arguments, /, *args: object) -> object:
        arguments.before_read()
        return method(arguments, *args)

    return read


class _Arguments(list[str]):
    """A `sys.argv` that notes which of the user's files reads it during its import.

    Afterwards it follows `sys.argv`, because ``from sys import argv`` keeps this object.
    """

    reader = ""
    is_importing = True

    __add__ = _reading(list.__add__)
    __contains__ = _reading(list.__contains__)
    __getitem__ = _reading(list.__getitem__)
    __iter__ = _reading(list.__iter__)
    __len__ = _reading(list.__len__)
    __repr__ = _reading(list.__repr__)
    __reversed__ = _reading(list.__reversed__)
    copy = _reading(list.copy)
    count = _reading(list.count)
    index = _reading(list.index)
    pop = _reading(list.pop)

    _followed: list[str] | None = None

    def before_read(self) -> None:
        """Record which of the user's files is reading `sys.argv` during the import.

        After the import, copy the current `sys.argv` into this list instead.
        """
        if self.is_importing:
            self._note_reader()
        elif self._followed is not sys.argv:
            self._followed = sys.argv
            self[:] = sys.argv

    def _note_reader(self) -> None:
        codes = (frame.f_code for frame, _ in walk_stack(sys._getframe()))
        file = next((code.co_filename for code in codes if code.co_name == "<module>"), "")
        if is_own_file(file):
            self.reader = file
