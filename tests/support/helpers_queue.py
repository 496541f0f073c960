"""Fills an engine's queue of tasks without messages, and looks into it."""

from __future__ import annotations

from parallelz.engine.tasks.workqueue import QueuedBatch


def batch_of(session_id, first_number, run, function, items) -> QueuedBatch:
    """Return a batch with a task for each of `items`, which is its data."""
    numbers, places = range(first_number, first_number + len(items)), range(len(items))
    return QueuedBatch(session_id, numbers, run, function, items, iter(places))


def open_ids(queue):
    """Return the ids of the open tasks, in the order of their starts."""
    with queue._lock:
        queue._part_first()
        return list(queue._open_runs())
