"""The command lines of our own processes."""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Sequence

_PACKAGES = ("site-packages", "dist-packages")
_OPTIONS = """
    context_aware_warnings cpu_count gil int_max_str_digits thread_inherit_context utf8
"""
"""The options ``-X`` that can change results. Others only report, or would upset our code."""


def module_arguments(module: str) -> list[str]:
    """Return the arguments with which a Python runs one of our modules.

    The working directory stays off `sys.path`, where a user's random.py would replace the
    standard module. A process that runs the user's code calls `import_from_working_directory`.
    """
    return ["-P", "-m", module]


def module_command(module: str, python: str = "") -> list[str]:
    """Return the command that runs one of our modules, by default as this Python runs."""
    program = [python] if python else [sys.executable, *_own_flags()]
    return [*program, *module_arguments(module)]


def _own_flags() -> list[str]:
    flags = ["-O"] * sys.flags.optimize
    for name, value in sys._xoptions.items():
        if name in _OPTIONS.split():
            flags.append(f"-X{name}" if value is True else f"-X{name}={value}")
    return flags


def arguments_of(command: Sequence[str]) -> Sequence[str]:
    """Return the arguments that follow ``-m MODULE`` in a command line."""
    return command[command.index("-m") + 2 :]


def orphan_command(module: str) -> list[str]:
    """Return a command that runs a module in a process for which nobody has to wait.

    It forks before any library is loaded, which is safe on macOS, too.

    The process that the command starts exits at once, and its fork runs the module. So a
    long-lived helper is not the caller's child, and leaves no zombie there.
    """
    code = (
        "import os, runpy, sys; os.fork() and os._exit(0);"
        " runpy.run_module(sys.argv.pop(), run_name='__main__', alter_sys=True)"
    )
    return [sys.executable, "-P", "-c", code, module]


def import_from_working_directory() -> None:
    """Put the working directory on `sys.path`, between the standard library and the packages.

    IPython has it there, too. So numpy never imports a user's numbers.py. After `os.chdir`,
    imports search the new directory, and then the first one.
    """
    directories = [""]
    with contextlib.suppress(FileNotFoundError):  # it was deleted
        directories.append(os.getcwd())
    places = (n for n, each in enumerate(sys.path) if os.path.basename(each) in _PACKAGES)
    place = next(places, len(sys.path))
    sys.path[place:place] = [each for each in directories if each not in sys.path[:place]]
