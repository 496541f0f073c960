"""The `sys.stdout` and `sys.stderr` of an engine, which capture what a task prints."""

from __future__ import annotations

import contextlib
import io
import threading
from collections.abc import Callable
from typing import Any, TextIO

from parallelz.protocol.outputs import STREAM_LENGTH_MAX, cut_mark
from parallelz.safe_strings import sendable_text
from parallelz.system.output.terminal_lines import ChangingLines
from parallelz.worker.output.descriptors import CapturedDescriptor

_NEW_LENGTH_MAX = 4096  # characters that `write` collects before it sorts them


class TruncatedText:
    """Collects a task's printed text, and drops its middle if it gets too long.

    It keeps `STREAM_LENGTH_MAX` characters in all, from the beginning and from the end, so that
    a task that prints without end cannot fill the memory.
    """

    def __init__(self) -> None:
        self._kept = io.StringIO()
        self.cut_length = 0  # as of the last `text`; add text that was never read

    def text(self) -> str:
        """Return the string, with a marker in place of the part that was cut."""
        head, tail = self._cut()
        return head + (cut_mark(self.cut_length) if self.cut_length else "") + tail

    def add(self, text: str) -> None:
        """Append text that a task has printed, and drop the middle if there is too much."""
        self._kept.write(text)
        if self._kept.tell() > 2 * STREAM_LENGTH_MAX:  # rarely, because it copies all
            self._cut()

    def _cut(self) -> tuple[str, str]:
        text, half = self._kept.getvalue(), STREAM_LENGTH_MAX // 2
        head, tail = text[:half], text[half:][-half:]
        if surplus := len(text) - len(head) - len(tail):
            self.cut_length += surplus
            self._kept = io.StringIO()
            self._kept.write(head + tail)
        return head, tail


class TaskStream(io.TextIOBase):
    """Replaces `sys.stdout` or `sys.stderr`: captures text while a task runs.

    Parameters
    ----------
    log
        Receives what is written while no task runs.
    lock
        Held by every read and write.
    on_news
        Called after a write, with the lock held.

    Attributes
    ----------
    descriptor
        Has the text of programs and C libraries for this stream. None: that is not captured.
    copies_prints
        Whether the descriptor's file also gets what tasks print, because it outlasts a crash.
    """

    def __init__(
        self, log: TextIO, lock: threading.RLock, on_news: Callable[[], object]
    ) -> None:
        super().__init__()
        self._log = log
        self.write_idle: Callable[[str], object] = log.write  # while no task runs
        self._lock = lock
        self._on_news = on_news
        self.descriptor: CapturedDescriptor | None = None
        self.copies_prints = False
        self._begin()

    def _begin(self) -> None:
        # `print` writes each word and each space separately, so `write` must be fast.
        self._new: list[str] = []
        self._new_length = 0
        self.changing = ChangingLines()  # such as progress bars
        self._live: list[str] = []  # not yet taken by `take_live`
        self._live_room = STREAM_LENGTH_MAX
        self.live_end = 0  # the position in the stream where `_live` ends
        self.length = 0  # of everything that this task has written, and that stays
        self._written = TruncatedText()
        self._shown = TruncatedText()  # as on a terminal, with the last state of progress bars
        self.is_catching = False
        self.is_used = False

    @property
    def encoding(self) -> str:  # type: ignore[override]
        return self._log.encoding

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        """Return the file descriptor of the real stream that this one replaces.

        A task needs it for calls such as ``subprocess.run(command, stdout=sys.stdout)``.
        """
        return self._log.fileno()

    @property
    def buffer(self) -> io.BufferedIOBase:
        """A binary stream, so that ``sys.stdout.buffer.write(data)`` works in a task."""
        return _BytesStream(self)

    def flush(self) -> None:
        """Flush the real stream behind this one, but only while no task is running."""
        if not self.is_catching and not self._log.closed:
            self._log.flush()

    def write(self, text: str) -> int:
        """Add printed text to the running task's output; return its length.

        While no task runs, the text goes to the engine's log or an attached notebook instead.
        Any thread may call this.
        """
        if not isinstance(text, str):
            raise TypeError(f"write() argument must be str, not {type(text).__name__}")
        if not self.is_catching:
            self.write_idle(text)
            return len(text)
        with self._lock:
            if self.copies_prints and self.descriptor is not None:
                self.read_descriptor()  # otherwise the copy would be read, too
                self.descriptor.copy(text)
            elif not self._new or self._new[-1][-1] == "\n":
                self.read_descriptor()  # what a program has written before this line
            self._add(text)
        return len(text)

    def _add(self, text: str) -> None:
        self.is_used = True
        self._on_news()
        if text:
            self._new.append(text)
            self._new_length += len(text)
            if self._new_length >= _NEW_LENGTH_MAX:
                self._sort_in()

    def read_descriptor(self) -> bool:
        """Add what subprocesses and C code have written; return whether there was anything.

        The caller must hold the lock.
        """
        if self.descriptor is None or not self.descriptor.has_news():
            return False
        head, skipped, rest = self.descriptor.read()
        if not self.is_catching:
            with contextlib.suppress(OSError):  # the disk is full
                self.write_idle(head + (cut_mark(skipped) if skipped else "") + rest)
        elif head:
            self._add(head)
            if skipped:
                self._sort_in()
                self._written.cut_length += skipped
                self._shown.cut_length += skipped
                self._live_room = 0
                self.length += skipped
            self._add(rest)
        return True

    def text(self) -> str:
        """Return what the running task has printed so far, without consuming it.

        The text is as a terminal would show it, with only the last state of a progress bar.
        """
        with self._lock:
            self._sort_in()
            return self._shown.text() + self.changing.text

    def _sort_in(self) -> None:
        """Move the buffered writes into the task's output, except lines that may still change.

        A progress bar is such a line.
        """
        text = sendable_text("".join(self._new))  # now, because it changes the length
        self._new.clear()
        self._new_length = 0
        self._written.add(text)
        self._keep(self.changing.feed(text))

    def _keep(self, text: str) -> None:
        """Record printed text that is final, unlike a progress bar that may be redrawn."""
        if not text:
            return
        if live := text[: self._live_room]:
            self._live.append(live)
            self._live_room -= len(live)
            self.live_end = self.length + len(live)
        self.length += len(text)
        self._shown.add(text)

    def disown(self, lock: threading.RLock) -> None:
        """Write to the real stream instead of capturing, in a process that a task has forked.

        Nobody would collect what such a child captures. `lock` replaces the inherited lock,
        which a thread of the parent may have held at the fork.
        """
        self._lock, self.descriptor = lock, None
        self.write_idle = self._log.write
        self.is_catching = False

    def take_live(self) -> str:
        """Return the text written since the last call, to show while the task is running.

        At most `STREAM_LENGTH_MAX` characters are returned, and the rest is skipped.
        """
        with self._lock:
            self._sort_in()
            self._keep(self.changing.settle())
            text = "".join(self._live)
            if not text:
                self.live_end = self.length
            elif self.live_end < self.length:
                self._on_news()  # the next update shows the client what was skipped
            self._live.clear()
            self._live_room = STREAM_LENGTH_MAX
        return text

    def take(self) -> tuple[str, str, int]:
        """Return the task's text on this stream, and reset the stream for the next task.

        The result has the text as it was written, the text as a terminal would show it, and the
        number of characters that were cut from the latter.
        """
        with self._lock:
            self._sort_in()
            self._keep(self.changing.finish())
            texts = self._written.text(), self._shown.text(), self._shown.cut_length
            self._begin()
        return texts


class _BytesStream(io.BufferedIOBase):
    def __init__(self, stream: TaskStream) -> None:
        super().__init__()
        self._stream = stream

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:  # noqa: ANN401 - any buffer
        self._stream.write(bytes(data).decode("utf-8", "backslashreplace"))
        return len(data)
