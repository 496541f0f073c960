"""Shows what tasks print and display while they run."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain
from typing import Self

from parallelz.client.results.output.reader import NewOutput, OutputReader
from parallelz.client.results.task_ends import watching
from parallelz.client.results.task_group import TaskRef, submissions_of
from parallelz.client.wire.callbacks import CallbackThread
from parallelz.client.wire.pending.submission import Submission
from parallelz.display.display_data import KINDS
from parallelz.display.live_lines import live_lines
from parallelz.display.task_outputs import HeadedWriter


class OutputStream:
    """Shows the output of tasks during a ``with`` block. Use it once.

    The thread for callbacks writes what arrives to the current `sys.stdout` and `sys.stderr`.
    The end of the block shows everything that has arrived.

    Parameters
    ----------
    look
        Called at the end. A result whose tasks are in the database polls for them then.
    """

    def __init__(
        self,
        places: Sequence[TaskRef],
        callbacks: CallbackThread,
        look: Callable[[], object],
        *,
        has_headings: bool,
    ) -> None:
        self._callbacks = callbacks
        self._look = look
        self._writer = HeadedWriter(has_headings=has_headings)
        self._readers = {place: OutputReader(place) for place in places}
        self._changing: dict[TaskRef, list[str]] = {}  # progress bars
        self._lines = live_lines()
        self._watching = watching(submissions_of(places), self._note, is_live=True)
        self._lock = threading.Lock()

    def __enter__(self) -> Self:
        self._watching.__enter__()
        for task in self._readers:
            self._show(task)
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._watching.__exit__(None, None, None)
        self._look()
        for task in self._readers:
            self._show(task)
        if self._lines is not None:
            self._lines.show([])

    def _note(self, submission: Submission, index: int) -> None:
        """Schedule the printing of new output from the task at `index` in `submission`.

        The thread that receives messages calls this, and should not be held up by printing. So
        the thread for callbacks does that.
        """
        if (submission, index) in self._readers:
            self._callbacks.call(partial(self._show, (submission, index)))

    def _show(self, task: TaskRef) -> None:
        with self._lock:
            new = self._readers[task].read()
            if new is None:
                return
            if self._lines is not None and (any(new.texts) or new.displays):
                self._lines.show([])
            for kind, text in zip(KINDS, new.texts, strict=True):
                self._writer.write(kind, new.engine_id, text)
            for place, display in new.displays:
                self._writer.display(new.engine_id, (task, place), display)
            self._show_changing(task, new)

    def _show_changing(self, task: TaskRef, new: NewOutput) -> None:
        if not any(new.changing):
            self._changing.pop(task, None)
        else:
            self._changing[task] = self._writer.changing_lines(new.engine_id, new.changing)
        if self._lines is not None and self._writer.is_at_line_start:
            self._lines.show([*chain(*self._changing.values())])
