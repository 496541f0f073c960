"""Triggers IPython's event ``post_execute`` after tasks, but only while it has an effect.

The event displays open figures. It takes twenty times as long as a tiny task.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

from parallelz.system.python.after_import import call_after_import
from parallelz.worker.notebook.received_figures import ReceivedFigures
from parallelz.worker.notebook.reused_figures import ReusedFigure

_EVENT = "post_execute"
_ONLY_FOR_FIGURES = ("matplotlib.", "matplotlib_inline.", "IPython.core.displaypub")
"""The modules whose callbacks have nothing to do without an open figure."""


class TaskEvents:
    """Triggers IPython's ``post_execute`` after tasks, which displays their open figures.

    The event is slow, so this adds it to the calls after each task only while it is needed:
    after a task has created a figure, registered a callback or shown a traceback.

    Parameters
    ----------
    after_task, serves_one_map
        See `Main`.
    """

    def __init__(
        self,
        shell: Any,  # noqa: ANN401 - an EngineShell
        after_task: list[Callable[[], object]],
        *,
        serves_one_map: bool,
    ) -> None:
        self._shell, self._after_task = shell, after_task
        self._is_due = False
        self._reused = ReusedFigure(self._enable)
        self._keeping = ReceivedFigures().around_closing if serves_one_map else nullcontext
        self._enable()
        self._enable_at(shell.events, "register")
        self._enable_at(shell, "showtraceback")
        call_after_import("matplotlib.backend_bases", self._watch_figures, now=True)

    def _watch_figures(self) -> None:
        self._enable_at(sys.modules["matplotlib.backend_bases"].FigureManagerBase, "__init__")

    def _enable_at(self, owner: object, name: str) -> None:
        """Wrap a method of `owner`, so that a call triggers ``post_execute`` after the task."""
        method = getattr(owner, name)

        @functools.wraps(method)
        def enabling(*args: object, **kwargs: object) -> object:
            self._enable()
            return method(*args, **kwargs)

        setattr(owner, name, enabling)

    def _enable(self) -> None:
        self._is_due = True
        if self._end_task not in self._after_task:
            self._after_task.append(self._end_task)

    def _end_task(self) -> None:
        if self._is_due:
            with self._reused.around_closing(), self._keeping():
                self._shell.end_task()
            self._is_due = self._has_effect()
        # Only the last call can be removed, because the caller is iterating over the list.
        if not self._is_due and self._after_task[-1:] == [self._end_task]:
            self._after_task.pop()

    def _has_effect(self) -> bool:
        """Return whether IPython's event ``post_execute`` is still needed after tasks."""
        open_figures = getattr(sys.modules.get("matplotlib.pyplot"), "get_fignums", list)
        homes = (getattr(k, "__module__", "") for k in self._shell.events.callbacks[_EVENT])
        return bool(open_figures()) or not all(
            str(k).startswith(_ONLY_FOR_FIGURES) for k in homes
        )
