"""The output of running tasks so far."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from parallelz.errors import SerializationError
from parallelz.ids import NOWHERE, EngineId
from parallelz.protocol.messages import LiveOutput
from parallelz.protocol.outputs import STREAM_LENGTH_MAX, Outputs, Published, cut_mark
from parallelz.safe_strings import text_of
from parallelz.serialize.payload import load

KEPT_LENGTH_MAX = 2 * STREAM_LENGTH_MAX  # two updates may arrive before a reader looks


class StreamText(msgspec.Struct, frozen=True):
    """The part of a running task's stdout or stderr that the client has received so far.

    Very long output arrives with gaps, so `parts` has each piece of text with its position in
    the whole stream. Text between the pieces is missing.
    """

    parts: tuple[tuple[int, str], ...] = ((0, ""),)

    @property
    def length(self) -> int:
        """How many characters the task has written to this stream, including missing ones."""
        start, text = self.parts[-1]
        return start + len(text)

    def extended(self, text: str, end: int) -> StreamText:
        """Return a copy of this output with the task's newly arrived `text` appended.

        `end` is the position in the whole stream at which `text` ends. It reveals gaps, and
        text that has arrived before. To limit the client's memory, the oldest text is dropped
        if the total would exceed `KEPT_LENGTH_MAX`.
        """
        if end <= self.length:
            return self
        parts = [*self.parts]
        if end - len(text) <= self.length:
            text = parts.pop()[1] + text[self.length - end :]
        parts.append((end - len(text), text))
        surplus = sum(len(each) for _, each in parts) - KEPT_LENGTH_MAX
        while surplus > 0:
            start, oldest = parts.pop(0)
            if len(oldest) > surplus:
                parts.insert(0, (start + surplus, oldest[surplus:]))
            surplus -= len(oldest)
        return StreamText(tuple(parts))

    def between(self, start: int, end: int) -> Iterator[str | range]:
        """Yield the task's output from the character position `start` up to `end`, in pieces.

        Text that the client has is yielded as a string, and each gap as the range of its
        positions.
        """
        for position, text in self.parts:
            if missing := range(start, min(position, end)):
                yield missing
            if position < end and (known := text[max(start - position, 0) : end - position]):
                yield known
            start = max(start, position + len(text))

    def after(self, start: int) -> str:
        """Return what the task has printed from the character position `start` on.

        A marker replaces each part that was left out because the output was too long.
        """
        pieces = self.between(start, self.length)
        return "".join(k if isinstance(k, str) else cut_mark(len(k)) for k in pieces)


class LiveTask(msgspec.Struct):
    """The output of one running task that has arrived so far.

    Only the thread that receives messages writes to it.

    Attributes
    ----------
    run
        The run of the task. A new run gets a new object.
    stdout, stderr
        The last `KEPT_LENGTH_MAX` characters that have arrived.
    changing
        Progress bars and other lines that follow stdout and stderr, and may still change.
    outputs
        All output, if this run has failed and its engine has survived.
    """

    run: int
    engine_id: EngineId = NOWHERE
    stdout: StreamText = StreamText()
    stderr: StreamText = StreamText()
    changing: tuple[str, str] = ("", "")
    displays: list[dict[str, Any]] = []
    data: list[Published] = []
    outputs: Outputs | None = None

    def take(self, message: LiveOutput) -> None:
        """Add what a running task has newly printed, displayed or published to its record."""
        if message.run < self.run:
            return
        self.engine_id = message.engine_id
        self.changing = message.changing
        self.stdout = self.stdout.extended(message.stdout, message.lengths[0])
        self.stderr = self.stderr.extended(message.stderr, message.lengths[1])
        new = msgspec.msgpack.decode(message.displays) if message.displays else ()
        if new or message.displays_start < len(self.displays):
            self.displays = [*self.displays[: message.displays_start], *new]
        self.data = [*self.data, *message.data]

    def finish(self) -> None:
        """Append the unfinished lines, such as progress bars, to the task's stdout and stderr.

        Call this when the engine has died, so that they can no longer change.
        """
        stdout, stderr = self.changing
        self.changing = ("", "")
        self.stdout = self.stdout.extended(stdout, self.stdout.length + len(stdout))
        self.stderr = self.stderr.extended(stderr, self.stderr.length + len(stderr))


def published(parts: list[Published]) -> dict[str, object] | SerializationError:
    """Return all data that a task has published, with the latest value of each name."""
    data: dict[str, object] = {}
    for part in parts:
        try:
            loaded = load(part.data, part.frames)
        except Exception as error:  # noqa: BLE001 - runs the code of the user's classes
            return SerializationError(
                "what the task published cannot be made here:"
                f" {type(error).__name__}: {text_of(error)}"
            )
        if isinstance(loaded, Mapping):
            data.update(loaded)
    return data
