"""Notices data that tasks leave in a worker's copy of a queue, where no thread will take it."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from parallelz.system.python import internals
from parallelz.system.python.named_classes import imported, instances
from parallelz.system.unsharing.descriptors import WRITING_ADVICE

KINDS = ("queue.Queue", "queue.SimpleQueue")

WARNING = (
    "tasks have put data into a queue of your program, perhaps through a writer with a thread,"
    f" such as TensorBoard's. Workers have copies of it, so the data is lost. {WRITING_ADVICE}"
)


class InheritedQueues:
    """Notices data that tasks put into a forked worker's copies of the program's queues.

    Create this when the worker starts.
    """

    def __init__(self, objects: list[object]) -> None:
        queues = instances(objects, *KINDS)
        self._unread = {id(each): (each, internals.length_of_queue(each)) for each in queues}
        for each in instances(queues, "queue.Queue"):
            each.get = partial(self._get, id(each), each.get)
        self._own_ids: set[int] = set()  # of queues that tasks have made or read

    def watch_unknown(self) -> None:
        """Also watch queues of the program that were not found earlier, once they are used."""
        for kind in imported("queue.Queue", "queue.LifoQueue", "queue.PriorityQueue"):
            # Subclasses may override these three, so they are looked up for each call.
            for name, note in (
                ("_init", self._own),
                ("_get", self._own),
                ("_put", self._watch),
            ):
                setattr(kind, name, _noting(getattr(kind, name), note))

    def _own(self, queue: object) -> None:
        self._own_ids.add(id(queue))
        self._unread.pop(id(queue), None)

    def _watch(self, queue: object) -> None:
        if id(queue) not in self._own_ids and id(queue) not in self._unread:
            self._unread[id(queue)] = queue, internals.length_of_queue(queue)

    def _get(self, key: int, get: Any, /, *args: object, **options: object) -> object:  # noqa: ANN401 - a method
        self._unread.pop(key, None)  # tasks use it themselves, as a pool of connections does
        return get(*args, **options)

    def have_grown(self) -> bool:
        """Return whether data was added to a queue that this worker never reads."""
        unread = [*self._unread.values()]
        return any(internals.length_of_queue(each) > length for each, length in unread)


def _noting(method: Callable[..., object], note: Callable[[object], None]) -> object:
    def call(queue: object, *args: object) -> object:
        note(queue)
        return method(queue, *args)

    return call
