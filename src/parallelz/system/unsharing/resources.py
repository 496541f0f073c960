"""The files, connections and threads of a program, from before the fork to the end of a map."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from parallelz.system.processes.native_threads import thread_count
from parallelz.system.unsharing import connections, files, thread_pools


def kinds() -> frozenset[type]:
    """Return the classes whose objects `ProgramResources` needs."""
    return frozenset([*files.kinds(), *connections.kinds(), *thread_pools.kinds()])


class ProgramResources:
    """What the program has open. Create it just before the fork, and drop it after the map.

    Parameters
    ----------
    objects
        All of the program's objects of the `kinds`.

    Attributes
    ----------
    connections
        Those that workers lose. Clear it to leave them shared.
    has_threads
        Whether the program runs threads, for which a worker could wait in vain.
    after_task
        In a worker: the functions to call after each task.
    """

    def __init__(self, objects: list[object], fds: Iterable[int]) -> None:
        self._objects = objects
        self.files = files.OpenFiles(objects, fds)
        self.connections = connections.connections_among(
            self.files.descriptors.values(), objects
        )
        self.has_threads = thread_count() > 1
        self.after_task: list[Callable[[], object]] = []

    def begin_worker(self, warn: Callable[[str], object]) -> None:
        """Separate this fork from the program; `warn` will be called during tasks."""
        self.after_task = self.files.begin_worker(warn)
        for each in self.connections:
            if each.is_open():
                each.disconnect()
        thread_pools.reset(self._objects)

    def add_hint(self, error: BaseException) -> None:
        """Explain the error of a task if a lost connection may have caused it."""
        if self.connections and connections.may_be_about_connection(error):
            error.add_note(connections.HINT)
