"""The output of running tasks so far."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from parallelz.errors import SerializationError
from parallelz.ids import NOWHERE, EngineId
from parallelz.protocol.messages import LiveOutput
from parallelz.protocol.outputs import STREAM_LENGTH_MAX, Published
from parallelz.protocol.safe_strings import text_of
from parallelz.serialize.payload import load


class LiveTask(msgspec.Struct):
    """The output of one running task that has arrived so far.

    Only the thread that receives messages writes to it.

    Attributes
    ----------
    run
        The run of the task. A new run gets a new object.
    stdout, stderr
        The last `STREAM_LENGTH_MAX` characters.
    lengths
        The total lengths of stdout and stderr so far.
    changing
        Progress bars and other lines that follow stdout and stderr, and may still change.
    """

    run: int
    engine_id: EngineId = NOWHERE
    stdout: str = ""
    stderr: str = ""
    lengths: tuple[int, int] = (0, 0)
    changing: tuple[str, str] = ("", "")
    displays: list[dict[str, Any]] = []
    data: list[Published] = []

    def take(self, message: LiveOutput) -> None:
        """Add new output."""
        if message.run < self.run:
            return
        self.engine_id = message.engine_id
        self.lengths = message.lengths
        self.changing = message.changing
        self.stdout = (self.stdout + message.stdout)[-STREAM_LENGTH_MAX:]
        self.stderr = (self.stderr + message.stderr)[-STREAM_LENGTH_MAX:]
        new = msgspec.msgpack.decode(message.displays) if message.displays else ()
        if new or message.displays_start < len(self.displays):
            self.displays = [*self.displays[: message.displays_start], *new]
        self.data = [*self.data, *message.data]

    def finish(self) -> None:
        """Keep lines that can no longer change, because the engine has died."""
        stdout, stderr = self.changing
        self.changing = ("", "")
        self.stdout += stdout
        self.stderr += stderr
        self.lengths = (self.lengths[0] + len(stdout), self.lengths[1] + len(stderr))


def published(parts: list[Published]) -> dict[str, object] | SerializationError:
    """Return all published data, with the latest value of each name.

    If that cannot be unpickled, raise an error that says why.
    """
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
