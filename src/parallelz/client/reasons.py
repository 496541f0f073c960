"""What `Client.why` returns for several tasks."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from parallelz.ids import TaskId
from parallelz.protocol.safe_strings import without_numbers

_PLACE = re.compile(r"# (?:ms|s|min|h)\b|it is next|# others? (?:is|are) before it")


class Reasons(list[str]):
    """A sentence for each task. When printed, tasks that are alike share one."""

    def __init__(self, task_ids: Sequence[TaskId], sentences: Iterable[str]) -> None:
        super().__init__(sentences)
        self._task_ids = task_ids

    def __str__(self) -> str:
        alike: dict[str, list[int]] = {}
        for place, sentence in enumerate(self):
            alike.setdefault(_PLACE.sub("#", without_numbers(sentence)), []).append(place)
        return "\n".join(map(self._told, alike.values())) or "no tasks"

    __repr__ = __str__

    def _told(self, places: list[int]) -> str:
        first = self[places[0]]
        if len(places) == 1:
            return first
        alike = f"{len(places):,} tasks are alike"
        if first.startswith("it "):
            return f"{alike}; the first {first[3:]}"
        # Others begin with "a1-7 is queued" or "'load' (a1-7) is queued".
        label, _, rest = first.partition(self._task_ids[places[0]])
        if label and not label.endswith(" ("):
            return f"{alike}: {first}"
        return f"{alike}; the first {rest.removeprefix(')').strip()}"
