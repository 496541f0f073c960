"""One large result that has stayed on its host; `wire.held_results` manages all of them."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from parallelz.errors import TaskLost
from parallelz.ids import TaskId
from parallelz.protocol.buffers import Buffer
from parallelz.protocol.held import ValueBytes, first_marker, marker_in


class HeldResult(Sequence[Buffer]):
    """A large result whose data has stayed on an engine's host, and can be downloaded.

    This way, a result that only other tasks need does not have to travel to the client. The
    hosts keep the data as long as this object lives. It takes the place of the buffers in an
    `Answer`, the record of a finished task. Its items are *markers*, which are placeholders for
    the real buffers.

    Attributes
    ----------
    data, buffers
        The payload as it arrived, with markers.
    key, nbytes
        Of its value. "" and 0 if its task ran again and sent a result without markers.
    bytes
        The copy, once it has arrived.
    loss
        Why no copy can arrive; "": one can.
    is_kept, is_urgent
        Whether it is copied only on demand, and whether that has been demanded.
    is_wanted
        Returns whether the program holds the result itself.
    wait
        Copies results, and waits for that.
    """

    def __init__(
        self, task_id: TaskId, data: bytes, buffers: Sequence[Buffer], *, is_kept: bool
    ) -> None:
        self.task_id = task_id
        self.is_kept = is_kept
        self.is_urgent = False
        self.bytes: ValueBytes | None = None
        self.is_wanted: Callable[[], bool]
        self.wait: Callable[[Iterable[HeldResult]], object]
        self.finalizer: weakref.finalize[Any, Any] | None = None
        self.refer_to(data, buffers)

    def __len__(self) -> int:
        return len(self.buffers)

    def __getitem__(self, index: int) -> Buffer:  # type: ignore[override]
        return self.buffers[index]

    def refer_to(self, data: bytes, buffers: Sequence[Buffer]) -> None:
        """Set the pickle and the placeholder buffers of the remote result that this stands for.

        If a result is lost and its task runs again, this points the same object to the new
        result, so the user's `AsyncResult` still works. An earlier loss is forgotten.
        """
        marker = first_marker(buffers)
        self.data, self.buffers, self.loss = data, [*buffers], ""
        self.key, self.nbytes = ("", 0) if marker is None else marker[:2]

    def take(self, block: memoryview) -> None:
        """Store the downloaded data of a large result that had stayed on an engine's host."""
        self.bytes = ValueBytes([block])

    @property
    def is_settled(self) -> bool:
        """Whether reading this result needs no more waiting."""
        return self.bytes is not None or bool(self.loss) or not self.key

    def payload(self) -> tuple[bytes, Sequence[Buffer]]:
        """Return the result's pickle and its buffers, ready to be unpickled.

        If they are not here yet, this downloads them, and waits for that.

        Raises
        ------
        TaskLost
            If no host has them any more.
        ClusterError
            If the client was closed, or the controller has ended.
        """
        self.wait([self])
        if self.bytes is not None:
            markers = filter(None, map(marker_in, self.buffers))
            return self.data, [self.bytes.buffer(marker) for marker in markers]
        if self.loss:
            raise TaskLost(f"the result of task {self.task_id} {self.loss}")
        return self.data, self.buffers
