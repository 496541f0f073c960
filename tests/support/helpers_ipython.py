"""A shell of IPython in the process of the tests."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator

from IPython.core.interactiveshell import InteractiveShell
from traitlets.config import Config


@contextlib.contextmanager
def running_shell() -> Iterator[InteractiveShell]:
    """Let this process be one of IPython, and leave no sign of it behind."""
    main = sys.modules["__main__"]
    config = Config()
    config.InteractiveShell.colors = "nocolor"
    config.HistoryManager.enabled = False
    try:
        yield InteractiveShell.instance(config=config)
    finally:
        InteractiveShell.clear_instance()
        sys.modules["__main__"] = main
        del sys.ps1, sys.ps2, sys.ps3  # by these, programs find out that they run at a prompt
