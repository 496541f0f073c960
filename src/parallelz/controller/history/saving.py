"""Writes the results of maps with ``save_as=`` to their files; see `store.saved_maps`.

The controller writes a result itself, before it answers the client or records the task's end.
So a task that anybody knows to have ended is saved, and the engine keeps the result until then.
Other tasks wait meanwhile, which also keeps results from piling up in front of a slow disk.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import msgspec

from parallelz.errors import SerializationError
from parallelz.ids import SessionId, TaskId, task_id_of
from parallelz.lru import LRU
from parallelz.protocol.buffers import Buffer
from parallelz.protocol.messages import BatchEnded, TaskEnded
from parallelz.protocol.slices import payload_of, times_at, with_frames
from parallelz.store.saved_maps import Results, is_usable

OPEN_COUNT_MAX = 100
WARNING_PERIOD_S = 60.0


class Saving:
    """Saves the ends of tasks that have `TaskOptions.saved`.

    Parameters
    ----------
    notify
        Warns the users of all clients.
    clock
        Returns seconds since any fixed origin.

    Attributes
    ----------
    ending
        The folder and the item of the tasks whose ends are about to be passed on.
    """

    def __init__(self, notify: Callable[[str], None], clock: Callable[[], float]) -> None:
        self.ending: dict[TaskId, tuple[str, int]] = {}
        self._notify, self._clock = notify, clock
        self._open: LRU[str, Results] = LRU(OPEN_COUNT_MAX)
        self._quiet_until_s: LRU[str, float] = LRU(OPEN_COUNT_MAX)

    def save_batch(
        self, client: SessionId, batch: BatchEnded, frames: Sequence[Buffer]
    ) -> None:
        """The same as `save`, for the tasks of a slice."""
        items = with_frames(batch.data, frames)
        ends = []
        for place, number in enumerate(batch.each_number):
            data, own = payload_of(items[place], batch.head)
            times_s = times_at(batch.started_s, batch.completed_s, place)
            task_id = task_id_of(client, number)
            ended = TaskEnded(task_id, "ok", batch.engine_id, *times_s, data, len(own))
            ends.append((msgspec.structs.replace(ended, retries=batch.retries), own))
        self.save(ends)

    def save(self, ends: Iterable[tuple[TaskEnded, Sequence[Buffer]]]) -> None:
        """Write the ends of those tasks that are in `ending`; warn if that fails."""
        by_folder: dict[str, list[tuple[int, TaskEnded, Sequence[Buffer]]]] = {}
        for ended, frames in ends:
            if (saved := self.ending.pop(ended.task_id, None)) is not None:
                by_folder.setdefault(saved[0], []).append((saved[1], ended, frames))
        for folder, own in by_folder.items():
            if not is_usable(Path(folder)):
                if os.path.exists(folder) or not os.path.exists(Path(folder).parents[1]):
                    self._warn(folder, "it cannot be reached, or others can write to it")
                continue  # otherwise the user has deleted the map
            results = self._open.get(folder) or Results(Path(folder))
            self._open.put(folder, results)
            try:
                results.add(own)
            except (OSError, SerializationError, MemoryError) as error:
                self._warn(
                    folder,
                    f"{error}. Earlier results are safe. When there is room again,"
                    " rc.resubmit(name) computes the missing ones",
                )

    def _warn(self, folder: str, cause: str) -> None:
        now_s = self._clock()
        if now_s >= (self._quiet_until_s.get(folder) or now_s):
            self._quiet_until_s.put(folder, now_s + WARNING_PERIOD_S)
            self._notify(f"results of a map with save_as are not saved in {folder}: {cause}")
