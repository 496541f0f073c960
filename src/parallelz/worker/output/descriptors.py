"""Captures what programs and C libraries write to the file descriptors 1 and 2.

They write to files in memory. Pipes would not do: a library that holds the GIL would fill one
and wait forever, and its last words would be lost if it ends the engine. The supervisor has
the files, too, and quotes those words. A zero byte separates the text of different tasks.
"""

from __future__ import annotations

import codecs
import contextlib
import os
from collections.abc import Callable
from functools import partial

from parallelz.protocol.outputs import STREAM_LENGTH_MAX
from parallelz.system.files import open_fd, read_at
from parallelz.system.memory.memory_files import appender_of, free_range, new_memory_file
from parallelz.system.output.last_words import output_paths, plain

_TAIL_BYTES = 256


def new_files(prefix: str = "") -> list[int]:
    """Create the two files that capture an engine's stdout and stderr; return descriptors.

    The files are in memory. If `prefix` is given, they are on disk, and their paths begin with
    it.
    """
    if not prefix:
        return [new_memory_file("parallelz-stdout"), new_memory_file("parallelz-stderr")]
    flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC
    return [open_fd(path, flags) for path in output_paths(prefix)]


class OutputFile:
    """Follows a file that captures stdout or stderr, and reads what was appended to it.

    Of a long text, one read returns only the first and the last `bytes_max` bytes.
    """

    def __init__(self, file: int, bytes_max: int = STREAM_LENGTH_MAX) -> None:
        self._file, self._bytes_max = file, bytes_max
        self._position = self._freed_position = 0
        self._tail = b""  # the bytes before that position
        self._decode = codecs.getincrementaldecoder("utf-8")("backslashreplace").decode

    def probe(self) -> tuple[Callable[[], bytes], bytes]:
        """Return a cheap function that polls for new output, and its result if there is none.

        The pair is valid until the next `read`.
        """
        tail = self._tail
        return partial(read_at, self._file, len(tail) + 1, self._position - len(tail)), tail

    def has_news(self) -> bool:
        """Return whether the captured output has changed since the last `read`."""
        probe, quiet = self.probe()
        return probe() != quiet

    def read(self) -> tuple[str, int, str]:
        """Return the output that was written to the file since the last call.

        The result is its beginning, the number of bytes skipped in the middle, and its end.
        Bytes are skipped only if there are more than twice `bytes_max`, so that a flood of
        output cannot fill the memory.
        """
        file, tail = self._file, self._tail
        if read_at(file, len(tail), self._position - len(tail)) != tail:
            self._position = self._freed_position = 0  # `> /dev/stderr` has emptied the file
            tail = b""
        size = max(os.fstat(file).st_size - self._position, 0)
        head = read_at(file, min(size, self._bytes_max), self._position)
        skipped = max(size - 2 * self._bytes_max, 0)
        self._position += len(head) + skipped
        rest = read_at(file, size - len(head) - skipped, self._position)
        self._position += len(rest)
        self._tail = (tail + head + rest)[-_TAIL_BYTES:]
        self._free()
        return self._decode(plain(head)), skipped, self._decode(plain(rest))

    def _free(self) -> None:
        """Release the memory of captured output that was read earlier.

        This punches a hole into it, because truncating would lose what arrives meanwhile.
        """
        end = self._position - self._position % STREAM_LENGTH_MAX - STREAM_LENGTH_MAX
        start, self._freed_position = self._freed_position, max(end, self._freed_position)
        if end > start:
            free_range(self._file, start, end)


class CapturedDescriptor(OutputFile):
    """Redirects the descriptor `number`, 1 or 2, to `file`, and reads what arrives there.

    This captures the output of C libraries and subprocesses, which bypasses `sys.stdout` and
    `sys.stderr`.

    Attributes
    ----------
    log
        A stream to the descriptor's earlier destination, for text that belongs to no task.
    """

    def __init__(self, number: int, file: int) -> None:
        super().__init__(file)
        self._number = number
        self.log = open(  # noqa: SIM115 - it lasts as long as the process
            os.dup(number), "w", 1, "utf-8", "backslashreplace", closefd=False
        )
        self._appender = appender_of(file)
        os.set_inheritable(file, False)  # noqa: FBT003
        os.dup2(self._appender, number)

    def restore(self) -> None:
        """Point the captured stdout or stderr descriptor back at its earlier destination.

        What the process writes after its engine has stopped then reaches the log or terminal,
        instead of a file that nobody reads.
        """
        os.dup2(self.log.fileno(), self._number)

    def separate(self) -> None:
        """Append a zero byte to the captured output, to mark where a task's text ends.

        If the engine crashes, its supervisor can then quote the last task's text alone.
        """
        if self._tail and self._tail[-1]:
            self._append_as_read(b"\0")

    def copy(self, text: str) -> None:
        """Copy text that a task has printed into the file, so that it survives a crash.

        The engine has this text already, so `read` skips it.
        """
        self._append_as_read(text.encode("utf-8", "backslashreplace"))
        self._free()

    def _append_as_read(self, data: bytes) -> None:
        with contextlib.suppress(OSError):  # the disk is full
            data = data[: os.write(self._appender, data)]
            # A server that a task has started may have written first.
            if read_at(self._file, len(data), self._position) == data:
                self._position += len(data)
                self._tail = (self._tail + data)[-_TAIL_BYTES:]
