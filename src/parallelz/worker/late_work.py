"""Says what keeps a worker from ending after the last item of a map."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator

from parallelz.system.processes.descendants import may_have_child
from parallelz.system.python import internals

PATIENCE_S = 5.0

_FEEDER = "QueueFeederThread"  # of a `multiprocessing.Queue`


@contextlib.contextmanager
def explained(tell: Callable[[str], object]) -> Iterator[None]:
    """Call `tell` with an explanation, in another thread, if the block takes long.

    The work is not interrupted, because it may be saving data.
    """
    if threading.active_count() == 1 and not (
        may_have_child() or internals.has_exit_handlers()
    ):
        yield  # nothing can take long, and a thread is slow to start in a fork
        return
    timer = threading.Timer(PATIENCE_S, lambda: tell(_explanation()))
    timer.daemon = True
    with contextlib.suppress(RuntimeError):  # the system allows no further thread
        timer.start()
    try:
        yield
    finally:
        timer.cancel()


def _explanation() -> str:
    import multiprocessing  # slow, and most engines need none of it

    threads = [each for each in threading.enumerate() if each is not threading.main_thread()]
    awaited = [f"the thread {each.name!r}" for each in threads if not each.daemon]
    awaited += (
        f"the process {each.name!r}"
        for each in multiprocessing.active_children()
        if not each.daemon
    )
    if awaited:
        cause = (
            f"{awaited[0]}, which a task has started. Let the task end it, or make it a daemon"
            " if it may be cut off"
        )
    elif any(each.name == _FEEDER for each in threads):
        cause = (
            "your program to read a multiprocessing.Queue that tasks have filled. Return the"
            " data from the function instead, or read the queue in a thread during the map"
        )
    else:
        cause = "an exit handler that a task has registered"
    return f"a worker has finished its items, but the map still waits for {cause}"
