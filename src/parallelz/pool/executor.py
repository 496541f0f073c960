"""`ProcessPoolExecutor`: the executor of `concurrent.futures`, on the workers of a `Pool`."""

from __future__ import annotations

import atexit
import contextlib
import os
import sys
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, SupportsIndex

from parallelz.client.engines import send_signal
from parallelz.client.executors.executor import ViewExecutor
from parallelz.client.view_pool.jobs import Jobs
from parallelz.client.views.balanced import LoadBalancedView
from parallelz.client.wire.outgoing.definitions import Function
from parallelz.client.wire.pending.submission import Submission
from parallelz.errors import ParallelzError
from parallelz.options.values import integer_of
from parallelz.pool.cluster_pool import Pool
from parallelz.serialize.functions.whole_script import with_script
from parallelz.serialize.payload import Call
from parallelz.serialize.reducers.unsendable import never_sent


@never_sent
class ProcessPoolExecutor(ViewExecutor[LoadBalancedView]):
    """A replacement for `concurrent.futures.ProcessPoolExecutor`, with the workers of a `Pool`.

    If a worker dies, only its call fails, and the executor keeps working. The error is both
    an `EngineError` and a ``BrokenProcessPool``.

    >>> import parallelz
    >>> with parallelz.ProcessPoolExecutor(2) as executor:
    ...     executor.submit(pow, 2, 10).result()
    1024

    Guide: docs/coming_from.md#concurrentfutures

    Parameters
    ----------
    max_workers
        The number of workers. By default, the executor starts one for each core, or as many as
        its launcher suggests.
    mp_context
        Pass the context ``spawn`` or ``forkserver`` of `multiprocessing` for workers that are
        not forks of your program.
    initializer, initargs
        Each worker calls ``initializer(*initargs)`` before its first task. If that raises an
        error, so does the creation of the executor.
    max_tasks_per_child
        A worker is replaced after this many tasks, where a chunk counts as one task. By
        default, workers last as long as the executor.
    cluster_options
        These arguments for `Cluster` say where the workers run, as in ``{"engines": "slurm"}``;
        see `Pool`.
    """

    def __init__(
        self,
        max_workers: SupportsIndex | None = None,
        mp_context: object = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[object] = (),
        *,
        max_tasks_per_child: int | None = None,
        cluster_options: Mapping[str, Any] | None = None,
    ) -> None:
        _check_count("max_workers", max_workers)
        _check_count("max_tasks_per_child", max_tasks_per_child)
        self._pool = pool = Pool(
            max_workers,
            initializer,
            initargs,
            max_tasks_per_child,
            mp_context,
            cluster_options=cluster_options,
        )
        connection, submit_as_is = pool.view._connection, pool.view._submitter()

        def submit(function: Function, *calls: Call) -> Submission:
            return submit_as_is(with_script(function, connection.definitions.heritage), *calls)

        super().__init__(connection, submit, pool.view, may_group=True, release=pool.close)
        # It runs before the hook of the pool, which would cancel all tasks.
        self._at_exit = partial(_finish_at_exit, pool._jobs, os.getpid())
        atexit.register(self._at_exit)

    @property
    def size(self) -> int:
        """The number of worker processes of this executor, including those still starting.

        It tells you how many calls can run at once, for example if you have left `max_workers`
        at its default.
        """
        return self._pool.size

    _max_workers = size

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001, FBT002
        """Refuse new calls, and stop the workers after the last task.

        Parameters
        ----------
        wait
            Whether to wait until the workers have stopped.
        cancel_futures
            Whether to abort the tasks that have not started.
        """
        super().shutdown(wait, cancel_futures=cancel_futures)
        if wait:
            self._pool.join()
            atexit.unregister(self._at_exit)

    def terminate_workers(self) -> None:
        """Stop the workers now, and shut the executor down; unfinished futures fail.

        Use it to abandon calls that hang or are no longer needed, because `shutdown` lets
        running calls finish.
        """
        self.is_shut_down = True
        self._pool.terminate()
        atexit.unregister(self._at_exit)

    def kill_workers(self) -> None:
        """Kill the workers now, and shut the executor down; queued futures are cancelled.

        Unlike `terminate_workers`, this runs no handler of SIGTERM, and grants no time.
        """
        if not self.connection.is_closed:
            with contextlib.suppress(ParallelzError):  # the workers may be ending already
                self._abort_queued()
                send_signal(self.connection, "SIGKILL", "all", waits=True)
        self.terminate_workers()


def _check_count(name: str, value: object) -> None:
    if value is None:
        return
    if (count := integer_of(value)) is None:
        raise TypeError(f"{name} must be an int or None, not {value!r}")
    if count < 1:
        raise ValueError(f"{name} must be greater than 0")


def _finish_at_exit(jobs: Jobs, pid: int) -> None:
    """Wait for an executor's tasks when the program exits, as the standard library does.

    If Ctrl-C has ended the program, the tasks are terminated instead. `pid` is the process that
    has created it; in a fork of that, this does nothing.
    """
    if os.getpid() != pid:
        return  # in a forked process
    if not isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
        with contextlib.suppress(KeyboardInterrupt):  # it only ends the wait
            jobs.close()
            jobs.join()
    jobs.terminate()  # otherwise the pool would warn, and advise methods that executors lack
