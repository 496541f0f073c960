"""Hints for users whose command has failed, or whose module, file or variable is missing."""

from __future__ import annotations

import importlib.util
import os
import subprocess
import sys
from collections.abc import Callable

from parallelz.errors import RemoteError
from parallelz.serialize.namespace.injected import current_injected_globals
from parallelz.system.output.last_words import quote
from parallelz.worker import lifecycle

is_replacement = False
"""Whether this engine was started to replace another."""

last_lines: list[Callable[[], str]] = [str]
"""Has the function that quotes what the running task has written last."""


def add_hint(error: BaseException) -> None:
    """Add a note to a task's error that explains a likely cause, and what to do."""
    if (resources := lifecycle.resources()) is not None:
        resources.add_hint(error)
    if isinstance(error, ModuleNotFoundError) and isinstance(error.name, str):
        _add_module_hint(error, error.name.partition(".")[0])
    elif (
        isinstance(error, FileNotFoundError)
        and isinstance(error.filename, str)
        and not os.path.isabs(error.filename)
    ):
        error.add_note(
            f"The working directory of this engine is {working_directory()}; paths are"
            " relative to it. Use an absolute path that its host can read. With a client, you"
            " can also send the file, and use the path that Client.upload returns."
        )
    elif type(error) is ImportError and "attempted relative import" in str(error):
        error.add_note(
            "Functions of a script belong to no package on an engine, also if the script does"
            " here. Import the module by its full name."
        )
    elif isinstance(error, subprocess.CalledProcessError | subprocess.TimeoutExpired):
        if lines := quote([_text(error.stdout), _text(error.stderr)]) or last_lines[0]():
            error.add_note(lines)
    elif is_replacement and isinstance(error, NameError):
        _add_variable_hint(error)


def _text(captured: object) -> str:
    if isinstance(captured, bytes):
        return captured.decode("utf-8", "backslashreplace")
    return captured if isinstance(captured, str) else ""


def _add_variable_hint(error: NameError) -> None:
    if not isinstance(error.name, str) or isinstance(error, UnboundLocalError | RemoteError):
        return  # it is about something else
    if current_injected_globals().hint(error.name):
        return  # there is another reason
    error.add_note(
        "This engine has replaced one that ended. Variables that were set there, such as with"
        " push or %px, are missing here; set them again."
    )


def _add_module_hint(error: ModuleNotFoundError, name: str) -> None:
    if not name or _is_installed(name):
        return  # only a submodule is missing, perhaps because of another version
    error.add_note(
        f"This engine has no module {name!r}. It searched its working directory,"
        f" {working_directory()}, then PYTHONPATH, then the packages installed for"
        f" {sys.executable}. Install the module there. If it is your own, import it in your"
        " program, or pass its file or directory to Client.upload, and your functions bring it"
        " along."
    )


def working_directory() -> str:
    """Return the working directory, or "a directory that was deleted" if it is gone."""
    try:
        return os.getcwd()
    except OSError:
        return "a directory that was deleted"


def _is_installed(name: str) -> bool:
    try:
        return name in sys.modules or importlib.util.find_spec(name) is not None
    except ImportError, ValueError:  # from a custom finder, or a module without a spec
        return True
