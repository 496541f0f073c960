"""Runs the exit handlers of tasks and closes their files, when a `Cluster`'s engine exits.

A forked engine skips Python's own cleanup. What a module has set up at its import must stay
skipped: the program has imported it, too, so the engine would overwrite the program's files, or
delete its folders.
"""

from __future__ import annotations

import atexit
import contextlib
import io
import logging
import os
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import wraps
from pathlib import Path
from types import FrameType
from typing import Any

from parallelz.serialize.modules.files import is_own_frame
from parallelz.settings import EXITING_SUFFIX
from parallelz.system.processes.forks import own_frames
from parallelz.system.python import internals
from parallelz.system.python.named_classes import imported
from parallelz.system.unsharing.files import close_if_appending

logger = logging.getLogger(__name__)


class ExitCleanup:
    """What an engine does for the user's code before it exits.

    Attributes
    ----------
    is_enabled
        False in the workers of maps and pools, which end with `finish_worker`.
    """

    def __init__(self) -> None:
        self.is_enabled = True
        self._handlers: list[
            tuple[Callable[..., object], tuple[object, ...], dict[str, object]]
        ] = []

    def record_handlers(self) -> None:
        """From now on, record the handlers that the user's code registers outside an import."""
        register: Callable[..., object] = atexit.register
        unregister = atexit.unregister

        @wraps(register)
        def record(call: Callable[..., object], /, *args: object, **kwargs: object) -> object:
            register(call, *args, **kwargs)
            if _is_user_code_outside_import(sys._getframe(1)):
                self._handlers.append((call, args, kwargs))
            return call

        @wraps(unregister)
        def forget(call: Callable[..., object], /) -> None:
            self._handlers = [each for each in self._handlers if each[0] != call]
            unregister(call)

        vars(atexit).update(register=record, unregister=forget)

    def run(self, variables: Mapping[str, object], log_dir: Path | None) -> None:
        """Call the handlers, and then close the files among the engine's `variables`."""
        if not self.is_enabled:
            return
        if self._handlers:
            with _marked_as_exiting(log_dir):
                self._call_handlers()
        for file in reversed(_files_of_tasks(variables)):  # wrappers before their files
            close_if_appending(file)

    def _call_handlers(self) -> None:
        while self._handlers:
            call, args, kwargs = self._handlers.pop()
            try:
                call(*args, **kwargs)
            except BaseException:
                logger.exception("! an exit handler of a task has raised an error")


@contextlib.contextmanager
def _marked_as_exiting(log_dir: Path | None) -> Iterator[None]:
    """Let the launcher see why it waits. The engine's connection has ended by now."""
    with contextlib.ExitStack() as stack:
        if log_dir is not None:
            mark = log_dir / f"{os.getpid()}{EXITING_SUFFIX}"
            with contextlib.suppress(OSError):  # the handlers matter more
                mark.touch()
                stack.callback(mark.unlink, missing_ok=True)
        yield


def _is_user_code_outside_import(frame: FrameType) -> bool:
    modules = (each for each in own_frames(frame) if each.f_code.co_name == "<module>")
    return is_own_frame(frame) and not any(
        internals.is_being_imported(each.f_globals.get("__spec__")) for each in modules
    )


def _files_of_tasks(variables: Mapping[str, object]) -> list[Any]:
    """Return the files among these variables, unless a module has them, too."""
    kinds = io.IOBase, *imported("zipfile.ZipFile", "tarfile.TarFile")
    files = [each for each in [*variables.values()] if issubclass(type(each), kinds)]
    if not files:
        return []
    modules = (each for name, each in sys.modules.copy().items() if name != "__main__")
    held = {id(k) for each in modules for k in [*getattr(each, "__dict__", {}).values()]}
    return [each for each in files if id(each) not in held]


exit_cleanup = ExitCleanup()
