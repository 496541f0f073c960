"""Makes the program's pools and event loops usable in a fork, which lacks their threads."""

from __future__ import annotations

from parallelz.system.python import internals
from parallelz.system.python.named_classes import imported, instances

_RESETS = {
    "concurrent.futures.thread.ThreadPoolExecutor": internals.reset_thread_executor,
    "multiprocessing.pool.ThreadPool": internals.reset_thread_pool,
    "asyncio.selector_events.BaseSelectorEventLoop": internals.reset_event_loop,
    "joblib.externals.loky.ProcessPoolExecutor": internals.forget_reusable_executor,
    "loky.ProcessPoolExecutor": internals.forget_reusable_executor,
}


def kinds() -> tuple[type, ...]:
    """Return the imported classes of pools and event loops that `reset` can repair."""
    return imported(*_RESETS)


def reset(objects: list[object]) -> None:
    """Make the inherited pools and event loops among `objects` usable in this new fork.

    After this, each pool starts new threads or processes when a task uses it.
    """
    for name, reset_one in _RESETS.items():
        for each in instances(objects, name):
            reset_one(each)
