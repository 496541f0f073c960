"""Tracks when the user may modify the buffers of arguments again."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterable

from parallelz.protocol.buffers import Buffer


class BufferTracker:
    """Knows when the buffers of a call are not needed any more.

    Buffers are not copied, and are kept until the controller has acknowledged them. Everything
    that needs a buffer refers to the same object. So a weak reference shows when it is free.

    Parameters
    ----------
    buffers
        The buffers of a call. This object does not keep them alive.
    on_free
        Called whenever one of them becomes free, from any thread.
    """

    __slots__ = ("_refs",)

    def __init__(self, buffers: Iterable[Buffer], on_free: Callable[[], object]) -> None:
        self._refs = [
            weakref.ref(buffer, lambda _: on_free())
            for buffer in buffers
            if isinstance(buffer, memoryview)  # anything else is a copy already
        ]

    def __bool__(self) -> bool:
        """Return whether there are any buffers."""
        return bool(self._refs)

    @property
    def is_sent(self) -> bool:
        """Whether all buffers are free."""
        return all(ref() is None for ref in self._refs)
