"""Adds hints to errors in the user's own program.

For example, arrays that came from an engine are read-only. numpy's error cannot say why, or
what to do about it.
"""

from __future__ import annotations

import sys
from types import TracebackType
from typing import Any

from parallelz.ipython_shell import running_shell
from parallelz.serialize.exceptions import READ_ONLY_HINT, add_read_only_hint
from parallelz.serialize.modules import user_modules

_hinted_shells: list[object] = []


def give_hints() -> None:
    """Add hints to uncaught errors from now on. Further calls do nothing."""
    if not isinstance(sys.excepthook, _ExceptHook):
        sys.excepthook = _ExceptHook(sys.excepthook)
    shell = running_shell()
    if shell is not None and shell not in _hinted_shells:
        _hinted_shells.append(shell)
        shell.events.register("post_run_cell", _end_cell)


class _ExceptHook:
    """Adds the hint, then calls the previous hook."""

    def __init__(self, then: Any) -> None:  # noqa: ANN401 - any hook
        self._then = then

    def __call__(
        self, kind: type[BaseException], error: BaseException, trace: TracebackType | None
    ) -> None:
        add_read_only_hint(error)
        self._then(kind, error, trace)


def _end_cell(result: Any) -> None:  # noqa: ANN401 - of IPython
    user_modules.end_cell()
    error = result.error_in_exec
    if error is not None and add_read_only_hint(error):
        sys.stderr.write(READ_ONLY_HINT + "\n")  # the traceback has been printed
