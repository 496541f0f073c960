"""Brings what bare forks print to the program's streams, in whole lines and above the bar.

The descriptors 1 and 2 of each worker lead to files in memory, as those of an engine do. After
a task that has printed, the worker appends a mark with the number of that task. So the program
can end its last line, and show the texts of tasks that end together in the order of their
items.
"""

from __future__ import annotations

import contextlib
import io
import os
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from parallelz.client.results.output.live_lines import live_lines
from parallelz.engine.runtime.descriptors import OutputFile
from parallelz.ids import TaskId
from parallelz.protocol.outputs import STREAM_LENGTH_MAX, cut_mark
from parallelz.system.output.last_words import last_text, quote
from parallelz.system.output.streams import unbuffer_c_stdout
from parallelz.system.output.terminal_lines import ChangingLines

if TYPE_CHECKING:
    from parallelz.client.results.output.echo import OutputEcho

READ_BYTES_MAX = 16 * STREAM_LENGTH_MAX
"""The limit for one read of a worker's output.

If the worker has written more than twice this since the last read, the middle is left out.
"""

_KINDS = ("stdout", "stderr")
_MARK = b"\x1e\x1f%d\x1e\0"  # see `last_words` for the zero
_MARKS = re.compile("\x1e\x1f([0-9]+)\x1e")
_PARTIAL_MARK = re.compile("\x1e(\x1f[0-9]*)?\\Z")


class TaskMarks:
    """Redirects a worker's stdout and stderr to two files, and marks where each task ends.

    The marks tell the program which task has printed which text. `stdout` and `stderr` are the
    descriptors of the files.
    """

    def __init__(self, stdout: int, stderr: int) -> None:
        self._sizes = {stdout: 0, stderr: 0}
        os.dup2(stdout, 1)
        os.dup2(stderr, 2)
        unbuffer_c_stdout()
        self._inherited: list[Any] = [sys.__stdout__, sys.__stderr__]  # as log handlers have
        for stream in self._inherited:
            with contextlib.suppress(AttributeError, ValueError):  # it is None or closed
                stream.reconfigure(
                    encoding="utf-8", errors="backslashreplace", line_buffering=True
                )
        sys.stdout, sys.stderr = _unbuffered(1), _unbuffered(2)

    def end_task(self, task: int) -> None:
        """Mark the end of a task's output in the worker's files for stdout and stderr.

        The mark has the number `task`, and tells the program which task has printed the text
        before it. A file that has not grown since its last mark gets none.
        """
        for file, size in self._sizes.items():
            if (now := os.lseek(file, 0, os.SEEK_END)) != size:
                self._sizes[file] = now + os.write(file, _MARK % task)

    def last_lines(self) -> str:
        """Return the last lines that the running task has printed, for an error message."""
        return quote([*map(last_text, self._sizes)])

    def flush(self) -> None:
        """Flush a forked worker's stdout and stderr to the files that the program reads.

        Call this before the worker exits, or buffered text would be lost. It includes the
        streams that the worker has inherited, to which log handlers may still write.
        """
        for stream in (sys.stdout, sys.stderr, *self._inherited):
            with contextlib.suppress(AttributeError, OSError, ValueError):
                stream.flush()


def _unbuffered(fd: int) -> io.TextIOWrapper:
    file = io.FileIO(fd, "w", closefd=False)
    return io.TextIOWrapper(file, "utf-8", "backslashreplace", write_through=True)


class WorkerStream:
    """Reads the stdout or stderr of one worker from its file, in the program.

    `kind` is "stdout" or "stderr", and `file` is the descriptor of the file.
    """

    def __init__(self, kind: str, file: int) -> None:
        self.kind, self._file = kind, OutputFile(file, READ_BYTES_MAX)
        self._changing = ChangingLines()  # such as progress bars
        self._line = self._partial_mark = ""

    @property
    def unfinished_lines(self) -> list[str]:
        """The lines that the worker's running task has printed but may still change.

        An example is a progress bar. `read` holds these lines back, so the program takes them
        from here to redraw them in place.
        """
        return (self._line + self._changing.text).splitlines()

    def read(self, running: int, *, is_last: bool) -> Iterator[tuple[int, str, str]]:
        """Yield the new output as ``(task, kind, text)``, where `kind` is "stdout" or "stderr".

        `running` is the task that the worker runs now. Of its text, only complete lines are
        yielded, unless a line is very long or `is_last` says that the worker has exited.
        """
        text = self._partial_mark
        if self._file.has_news():
            head, skipped, rest = self._file.read()
            text += head + (cut_mark(skipped) if skipped else "") + rest
        *ended, text = _MARKS.split(text)
        partial_mark = None if is_last else _PARTIAL_MARK.search(text[-32:])
        self._partial_mark = partial_mark[0] if partial_mark else ""
        text = text.removesuffix(self._partial_mark)
        for last_text_of_task, task in zip(ended[::2], ended[1::2], strict=True):
            yield int(task), self.kind, self._end_task(last_text_of_task)
        if is_last:
            yield running, self.kind, self._end_task(text)
        elif text or self._changing.has_more:
            self._line += self._changing.feed(text) + self._changing.settle()
            end = self._line.rfind("\n") + 1
            if len(self._line) > STREAM_LENGTH_MAX:
                end = len(self._line)
            yield running, self.kind, self._line[:end]
            self._line = self._line[end:]

    def _end_task(self, text: str) -> str:
        line, self._line = self._line, ""
        return line + self._changing.feed(text) + self._changing.finish()


def streams_in(files: Sequence[int]) -> list[WorkerStream]:
    """Return two readers with which the program follows what a forked worker prints.

    `files` are the descriptors of the files that capture its stdout and stderr, in this order.
    """
    return [*map(WorkerStream, _KINDS, files)]


class OutputRelay:
    """Prints what the forked workers of a map have printed, on the program's own streams.

    Complete lines are written once. Lines that may still change, such as the progress bars of
    tasks, are redrawn in place where that is possible.
    """

    def __init__(self) -> None:
        self._lines = live_lines()
        self._has_output = False

    @cached_property
    def _echo(self) -> OutputEcho:
        from parallelz.client.results.output.echo import OutputEcho  # slow to import

        return OutputEcho(has_headings=False, is_only_copy=True)

    def show(self, texts: Iterable[tuple[int, str, str]], unfinished: Sequence[str]) -> None:
        """Print the workers' new output to the program's stdout and stderr, ordered by task.

        Parameters
        ----------
        texts
            Tuples ``(task, kind, text)``: the number of a task, "stdout" or "stderr", and what
            the task has printed there.
        unfinished
            The lines that running tasks may still change, such as their progress bars. They
            replace those of the previous call, if the program's output can be redrawn.
        """
        for task, kind, text in sorted(texts, key=itemgetter(0)):
            if text:
                self._has_output = True
                self._echo.add_text(TaskId(str(task)), None, kind, text)
        if self._lines is not None:
            self._lines.show(unfinished)

    def finish(self) -> None:
        """Tidy up the display of the workers' output at the end of a map.

        Erase the lines that were being redrawn, such as the progress bars of tasks. If repeated
        or overlong output was left out, print a note, so that the user knows that it is
        missing.
        """
        self.show((), ())
        if self._has_output:
            self._echo.finish()
