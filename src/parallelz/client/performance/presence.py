"""The periods in which engines were part of the cluster, and so could be busy."""

from __future__ import annotations

import math
from typing import NamedTuple

from parallelz.store.recorded_run import EngineChange


class Presence(NamedTuple):
    """The Unix times at which an engine joined and left; infinite if unknown or not yet."""

    joined_s: float = -math.inf
    left_s: float = math.inf

    def within_s(self, start_s: float, end_s: float) -> float:
        """Return for how long the engine was present between two times."""
        return max(min(self.left_s, end_s) - max(self.joined_s, start_s), 0.0)


def presence_of(change: EngineChange | None, first_task_s: float) -> Presence:
    """Return the presence of an engine from its latest change and the start of its first task.

    The history keeps only that change. So an engine that has left counts from its first task.
    """
    if change is None:
        return Presence()
    if change.has_left:
        return Presence(first_task_s, change.changed_s)
    return Presence(min(change.changed_s, first_task_s))
