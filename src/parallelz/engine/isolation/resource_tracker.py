"""Keeps the `SharedMemory` blocks of the user's program when an engine ends.

When a process exits, Python unlinks each block that it opened, even one that another process
created. In a pool, that happens when the program exits, but engines exit earlier. So engines
unlink only the blocks that they created.
"""

from __future__ import annotations

import functools
from typing import Any


def untrack_attached_blocks() -> None:
    """Change `SharedMemory` so that attaching a block does not make it this engine's own."""
    from multiprocessing import resource_tracker, shared_memory

    kind: Any = shared_memory.SharedMemory
    attach, unlink = kind.__init__, kind.unlink

    @functools.wraps(attach)
    def attach_only(
        self: Any,  # noqa: ANN401 - a `SharedMemory`
        name: str | None = None,
        create: bool = False,  # noqa: FBT001, FBT002 - as Python has it
        *args: object,
        **options: object,
    ) -> None:
        attach(self, name, create, *args, **options)
        if not create and options.get("track", True):
            resource_tracker.unregister(self._name, "shared_memory")

    @functools.wraps(unlink)
    def unlink_known(self: Any) -> None:  # noqa: ANN401 - as above
        if getattr(self, "_track", True):
            resource_tracker.register(self._name, "shared_memory")  # what is forgotten now
        unlink(self)

    kind.__init__, kind.unlink = attach_only, unlink_known
