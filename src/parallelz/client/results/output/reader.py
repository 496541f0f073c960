"""Reads the output of a task incrementally, even while it is running."""

from __future__ import annotations

import sys
from typing import Any, NamedTuple

import msgspec

from parallelz.client.results.task_group import TaskRef
from parallelz.ids import EngineId
from parallelz.protocol.outputs import Outputs, cut_mark

NOTHING = {"data": {"text/plain": ""}}
"""Takes the place of a display that the task has removed."""


class NewOutput(NamedTuple):
    """The output of a task since the last read."""

    engine_id: EngineId
    texts: tuple[str, str]  # of stdout and stderr
    displays: list[tuple[int, dict[str, Any]]]  # with their places; an earlier one has changed
    changing: tuple[str, str]  # lines that may still change, such as progress bars


class OutputReader:
    """Reads the output of one task. A retry of the task begins again."""

    def __init__(self, place: TaskRef) -> None:
        self._submission, self._index = place
        self._lengths = (0, 0)  # of what was read of stdout and stderr
        self._displays: list[dict[str, Any]] = []
        self._run = 0

    def read(self) -> NewOutput | None:
        """Return what is new since the last call; None if nothing has arrived yet."""
        answer = self._submission.answers[self._index]
        live = None if self._submission.live is None else self._submission.live.get(self._index)
        if answer is not None and live is None:
            outputs = answer.outputs or Outputs()
            engine_id = answer.engine_id
            stdout, stderr = outputs.shown or (outputs.stdout, outputs.stderr)
            texts = (
                _rest_of(stdout, outputs.left_out[0], self._lengths[0]),
                _rest_of(stderr, outputs.left_out[1], self._lengths[1]),
            )
            displays = msgspec.msgpack.decode(outputs.displays) if outputs.displays else []
            changing = ("", "")
            self._lengths = (sys.maxsize, sys.maxsize)
        elif live is not None:
            if live.run > self._run:
                self._lengths, self._displays, self._run = (0, 0), [], live.run
            engine_id = live.engine_id
            texts = (
                _last_of(live.stdout, live.lengths[0] - self._lengths[0]),
                _last_of(live.stderr, live.lengths[1] - self._lengths[1]),
            )
            displays = live.displays
            changing = live.changing
            self._lengths = live.lengths
        else:
            return None
        known = self._displays
        new = [
            (place, display)
            for place, display in enumerate(displays)
            if place >= len(known) or display != known[place]
        ]
        new += [(place, NOTHING) for place in range(len(displays), len(known))]
        self._displays = displays
        return NewOutput(engine_id, texts, new, changing)


def _last_of(text: str, length: int) -> str:
    """Return the last `length` characters, after a marker if some of them are missing."""
    if length <= 0:
        return ""
    if length > len(text):
        return cut_mark(length - len(text)) + text
    return text[-length:]


def _rest_of(text: str, left_out: int, shown_length: int) -> str:
    """Return the output after its first `shown_length` characters.

    Parameters
    ----------
    text
        The output, with a marker in place of the omitted part.
    left_out
        How many characters were left out.
    """
    if not left_out:
        return text[shown_length:]
    if not shown_length:
        return text
    mark = cut_mark(left_out)
    head, _, tail = text.partition(mark)
    return _last_of(tail, len(head) + left_out + len(tail) - shown_length)
