"""The controller's role in shared memory.

The controller forwards references to buffers, and reads the buffers only for peers on other
hosts. Until it has forwarded a buffer, it keeps the memory, even if the owner dies.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from parallelz.ids import SessionId
from parallelz.protocol.buffers import Buffer, Gone, SharedBuffer, SharedRef, WireFrame
from parallelz.protocol.envelope import Envelope, with_shared
from parallelz.protocol.messages import BatchFinished, Message
from parallelz.transport.shared_memory import Leases, Sweeper

SWEEP_PERIOD_S = 1.0


class SharedMemory:
    """The controller's access to the shared memory in which local peers pass large buffers.

    Parameters
    ----------
    directory
        The cluster's directory in shared memory. None: there is none.
    """

    def __init__(self, directory: Path | None) -> None:
        self._sweeper = None if directory is None else Sweeper(directory)
        self._leases = None if directory is None else Leases(directory)
        self._sweep_s = 0.0
        # The next results of an engine are likely to be in the same segment.
        self._open: dict[SessionId, SharedBuffer | None] = {}

    def buffers_of(
        self, envelope: Envelope[Message], frames: Sequence[WireFrame], source: SessionId
    ) -> Sequence[Buffer]:
        """Return the buffers of a received envelope, including those in shared memory.

        Local peers send large buffers as references to shared memory, and the others as
        `frames`. This merges both in their original order, and keeps the memory alive even if
        the sender `source` dies.

        Raises
        ------
        msgspec.ValidationError
            If the envelope refers to memory of another peer, or to invalid positions.
        BlockingIOError
            If no file can be opened now.
        """
        if not envelope.shared:
            return frames
        for _, ref in envelope.shared:
            if ref.arena != source:
                raise msgspec.ValidationError("it names shared memory that is not its own")
        buffers = with_shared(frames, envelope.shared, self._hold)
        if type(envelope.messages[-1] if envelope.messages else None) is BatchFinished:
            self._open[source] = buffers[-1] if isinstance(buffers[-1], SharedBuffer) else None
        return buffers

    def _hold(self, ref: SharedRef) -> Buffer:
        if self._leases is None:
            return SharedBuffer(ref, Gone("the controller shares no memory"))
        return self._leases.hold(ref)

    def check_timers(self, now_s: float, is_connected: Callable[[str], bool]) -> None:
        """Remove the shared memory that dead processes have left, once per `SWEEP_PERIOD_S`."""
        if self._sweeper is not None and now_s >= self._sweep_s:
            self._sweep_s = now_s + SWEEP_PERIOD_S
            self._open.clear()
            self._sweeper.sweep(is_connected)

    def close(self) -> None:
        """Remove all of the cluster's shared memory, because the controller is exiting.

        Processes that are reading a buffer can keep reading it.
        """
        if self._sweeper is not None:
            self._sweeper.close()
        if self._leases is not None:
            self._leases.close()
