"""Lets several workers write through their copies of one Python file object.

A file object consists of *layers*: a text layer, a buffer, and the raw file. This module
replaces methods of the lower layers, which the upper ones look up at each call. So it also sees
the writes of a `csv.writer`, which has kept the top layer's original ``write`` method.
"""

from __future__ import annotations

import contextlib
import io
import os
import threading
from collections.abc import Callable, Iterable
from typing import Any

from parallelz.system.unsharing.descriptors import OpenDescriptor, write_whole

LAYERS = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom, io.FileIO)
"""The classes of which a writable file consists, from the top."""

HELD_BYTES_MAX = 16 * 2**20  # of one file; a task that writes more is written in parts


def plain_files(objects: Iterable[Any]) -> dict[io.FileIO, list[Any]]:
    """Find the open, writable, uncompressed files among these objects.

    Return the layers of each raw file, the topmost first.
    """
    found: dict[io.FileIO, list[Any]] = {}
    layers = (each for each in objects if type(each) in LAYERS)
    for layer in sorted(layers, key=lambda each: LAYERS.index(type(each))):
        with contextlib.suppress(ValueError):  # it is closed or detached
            raw = layer.buffer if type(layer) is io.TextIOWrapper else layer
            raw = getattr(raw, "raw", raw) if type(raw) in LAYERS else None
            if type(raw) is io.FileIO and raw.writable():
                found.setdefault(raw, []).append(layer)
    return found


def flush_before_fork(layers: list[Any]) -> None:
    """Write what the program has buffered, so that it comes before the lines of tasks."""
    for layer in layers:
        with contextlib.suppress(OSError, ValueError):  # the program will meet that itself
            layer.flush()
            if type(layer) is io.TextIOWrapper and not os.fstat(layer.fileno()).st_size:
                layer.write("")  # or each worker would write the encoding's byte order mark
                layer.flush()


class SharedWriter:
    """Controls one worker's writes to a file that the program has open for writing.

    If the program's position is at the end of the file, all workers and their subprocesses
    share that position, and so append. A worker that seeks gets its own position. Text is held
    back until its task flushes or ends, so that the lines of one task stay whole and together.

    Parameters
    ----------
    layers
        The objects that make up the file, from the top one to the raw one.
    warn
        Called at a write that may give another file than a plain loop would, such as a binary
        one.
    note_write
        Called with the descriptor when text is appended.
    has_codec
        Whether the file is a binary one below `codecs.open`, and so gets text.
    """

    def __init__(
        self,
        file: OpenDescriptor,
        layers: list[Any],
        warn: Callable[[], object],
        note_write: Callable[[int], object],
        *,
        has_codec: bool,
    ) -> None:
        self._file, self._layers, self._warn = file, layers, warn
        self._note_write = note_write
        self._raw = raw = layers[-1]
        self._is_text = has_codec or type(layers[0]) is io.TextIOWrapper
        self._newline = b"\n"
        self._held = bytearray()
        self._lock = threading.RLock()  # for the threads of a task
        self._is_shared = True
        self._drop_buffers()
        self._close_raw = raw.close
        raw.write, raw.close = self._write, self._close
        if file.is_regular:
            raw.seek = self._seek
            if file.is_readable and file.position != file.status.st_size:
                self._unshare(file.position)
        text: Any = layers[0]
        if type(layers[0]) is io.TextIOWrapper:
            self._newline = "\n".encode(text.encoding).removeprefix("".encode(text.encoding))
            self._flush_buffer = text.buffer.flush
            text.buffer.flush = self._flush

    def _drop_buffers(self) -> None:
        """Empty the inherited file's buffers and renew its lock, without writing anything.

        Another thread of the program may have been writing during the fork. Each worker would
        write that thread's data again, or wait forever for its lock.
        """
        self._raw.write = len
        for layer in reversed(self._layers[:-1]):
            if type(layer) is io.TextIOWrapper:
                layer.flush()
            else:
                layer.__init__(self._raw)

    def end_task(self) -> None:
        """Write the text that the finished task has left in this file's buffers."""
        if not self._raw.closed:
            self._layers[0].flush()
            if self._held:
                self._release(len(self._held))

    def _write(self, data: bytes) -> int | None:
        if not (self._is_text and (self._is_shared or self._file.always_appends)):
            self._warn()
            return io.FileIO.write(self._raw, data)
        with self._lock:
            self._held += data
            if len(self._held) > HELD_BYTES_MAX and self._newline in bytes(data):
                self._release_lines()
        return len(data)

    def _flush(self) -> None:
        self._flush_buffer()
        if self._held:
            self._release_lines()

    def _close(self) -> None:
        if self._held:
            self._release(len(self._held))
        self._close_raw()

    def _release_lines(self) -> None:
        with self._lock:
            if (last := self._held.rfind(self._newline)) >= 0:
                self._release(last + len(self._newline))

    def _release(self, count: int) -> None:
        with self._lock:
            data = bytes(self._held[:count])
            del self._held[:count]
            if data:
                self._note_write(self._file.fd)
                write_whole(self._file, data)

    def _seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        # Each flush seeks by 0, and a seek to the end only prepares to append.
        if self._is_shared and (offset or whence == os.SEEK_SET):
            self._release(len(self._held))
            if not self._is_text and self._file.has_changed():
                self._warn()  # numpy writes to the descriptor, and then seeks
            self._unshare(self._raw.tell())
        return io.FileIO.seek(self._raw, offset, whence)

    def _unshare(self, position: int) -> None:
        self._is_shared = False
        self._file.reopen(position)
