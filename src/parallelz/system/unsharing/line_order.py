"""Notices if several workers write to one text file, whose lines are then out of order."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from typing import Any

from parallelz.system.python.named_classes import instances
from parallelz.system.unsharing.descriptors import WRITING_ADVICE, OpenDescriptor
from parallelz.system.unsharing.marks import shared_numbers

LOG_HANDLERS = (
    "logging.Handler",
    "loguru._file_sink.FileSink",
    "loguru._simple_sinks.StreamSink",
)
_SEVERAL = -1


class LineOrder:
    """Notices if several workers write to one text file of the program, to warn about that.

    Create this before the fork. `files` maps each writable file to its Python objects, the
    topmost first. The files of log handlers among the `objects` get no warning.
    """

    def __init__(self, files: Mapping[OpenDescriptor, list[Any]], objects: list[Any]) -> None:
        handlers = instances(objects, *LOG_HANDLERS)
        logs = {id(value) for each in handlers for value in [*vars(each).values()]}
        self._files = [file for file, layers in files.items() if id(layers[0]) not in logs]
        self._writers = shared_numbers(max((each.fd + 1 for each in files), default=0))

    def note_write(self, fd: int) -> None:
        """In a worker, record that this worker has written text to this descriptor."""
        pid = os.getpid()
        if self._writers[fd] != pid:
            self._writers[fd] = _SEVERAL if self._writers[fd] else pid

    @property
    def has_writers(self) -> bool:
        """Whether any worker has written text to a file of the program."""
        return any(self._writers)

    def warnings(self) -> Iterator[str]:
        """In the program, yield one warning if several workers have written to a text file."""
        if paths := [each.path for each in self._files if self._writers[each.fd] == _SEVERAL]:
            self._files = []
            others = f" and {len(paths) - 1} more" if paths[1:] else ""
            yield (
                f"several workers wrote to the file {paths[0]!r}{others}, so the lines may not"
                f" be in the order of the items. {WRITING_ADVICE}"
            )
