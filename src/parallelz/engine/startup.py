"""Runs the startup file and code of an engine in its namespace.

This happens before the engine joins the cluster. So an engine is ready when it appears, and one
whose startup fails never gets a task.
"""

from __future__ import annotations

import logging
import os
import traceback
from pathlib import Path

from parallelz.engine.options import EngineOptions
from parallelz.engine.preloading.named_imports import import_named
from parallelz.system.files.text_files import read_python
from parallelz.worker import forked
from parallelz.worker.namespace import Main
from parallelz.worker.user_frames import users_part

logger = logging.getLogger(__name__)

CODE_NAME = "<startup>"  # the file name of startup code in tracebacks

initial_names: dict[str, object] = {}
"""The variables that the startup code finds, such as the rank of an MPI engine."""


class StartupFailed(Exception):
    """The startup file or code of an engine failed; the error is in its log."""


def run_startup(main: Main, options: EngineOptions) -> None:
    """Run the startup file, then the startup code, and import the modules of `preload`.

    Raises
    ------
    StartupFailed
        If one of them fails. The traceback is in the log, with the exception on the last line.
    """
    pid = os.getpid()
    main.names.update(initial_names)
    try:
        if options.startup_file:
            path = Path(options.startup_file).expanduser()
            main.run(read_python(path), str(path))
        if options.startup_code:
            main.run(options.startup_code, CODE_NAME)
        for name in options.named_modules:
            _import_named(name)
    except (Exception, SystemExit) as error:
        if os.getpid() != pid:
            forked.leave(error)
        lines = traceback.format_exception(type(error), error, users_part(error.__traceback__))
        text = "".join(lines).rstrip()
        logger.error("! the startup of the engine failed\n%s", text)
        raise StartupFailed(text.splitlines()[-1]) from error
    if os.getpid() != pid:
        forked.leave()
    main.end_startup()


def _import_named(name: str) -> None:
    """Import a module that the user has named in `preload`, while the engine starts."""
    try:
        import_named(name)
    except Exception as error:
        raise ImportError(
            f"cannot preload {name!r}: {type(error).__name__}: {error}"
        ) from error
