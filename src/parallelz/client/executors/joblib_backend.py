"""Engines as a backend of joblib, which scikit-learn and other libraries use.

::

    import parallelz  # registers the backend

    with joblib.parallel_config(backend="parallelz"):
        joblib.Parallel()(joblib.delayed(f)(x) for x in items)
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import ExitStack
from contextvars import copy_context
from functools import lru_cache, partial
from typing import Any, Protocol

from joblib import register_parallel_backend
from joblib._parallel_backends import (
    AutoBatchingMixin,
    FallbackToBackend,
    ParallelBackendBase,
    SequentialBackend,
)
from joblib.parallel import BatchedCalls

from parallelz.client.executors.executor import TaskFuture, ViewExecutor
from parallelz.client.initializers import PoolView, check_initializer, with_initializer
from parallelz.client.results.output.answer_echo import AnswerEcho
from parallelz.client.wire.outgoing.definitions import distinct_name
from parallelz.compat.paths import JOBLIB_ALIAS
from parallelz.system.python.joblib_hook import JOBLIB_NAME


class View(PoolView, Protocol):
    """The members of a view that the joblib backend uses to run batches on its engines."""

    @property
    def executor(self) -> ViewExecutor[Any]:
        """The view as a `concurrent.futures.Executor`, to which joblib's batches go."""

    def __len__(self) -> int: ...


Found = tuple[View, Callable[[], None] | None]
"""A view for one Parallel, and a function that closes the client created for it."""


class ParallelzBackend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]
    """Runs the batches of joblib as tasks of a balanced view.

    Parameters
    ----------
    view
        The view that runs them, with its options, such as labels and retries. None: `find`
        returns a view for each Parallel.
    close
        Called when the Parallel ends.
    initializer, initargs
        Each engine calls ``initializer(*initargs)`` before the batches of each Parallel.
    """

    supports_retrieve_callback = True
    supports_timeout = True
    supports_inner_max_num_threads = True
    default_n_jobs = -1  # all engines
    parallel = None  # until `configure`

    def __init__(
        self,
        view: View | None = None,
        *,
        find: Callable[[], Found] | None = None,
        close: Callable[[], None] | None = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[object] = (),
        **kwargs: object,
    ) -> None:
        super().__init__(**kwargs)
        self._initializer, self._initargs = initializer, tuple(initargs)
        self._is_set_up = False  # whether the view has the initializer
        self._view = view
        self._find = find
        self._close = close
        self._executor = None if view is None else view.executor
        self._futures: dict[TaskFuture[Any], None] = {}
        self._is_aborted = False
        self._echo = AnswerEcho(has_headings=True)

    def configure(
        self,
        n_jobs: int | None = 1,
        parallel: object = None,
        **kwargs: Any,  # noqa: ANN401
    ) -> int:
        """Prepare for a `joblib.Parallel`, and return how many batches run at the same time.

        Raises
        ------
        FallbackToBackend
            Tells joblib to use another backend for this Parallel only.
        """
        # With one job, joblib runs the batches in this process, and no initializer.
        initializer = None if n_jobs == 1 else kwargs.get("initializer", self._initializer)
        if self._view is None or (initializer is not None and not self._is_set_up):
            initargs = kwargs.get("initargs", self._initargs)
            raise FallbackToBackend(self._connected(initializer, initargs))
        try:
            count: int = super().configure(n_jobs, parallel, **kwargs)
        except BaseException:
            self.terminate()  # joblib does this only later
            raise
        if count == 1 and self._close is not None:
            self.terminate()  # joblib runs the batches itself and will not call `terminate`
            raise FallbackToBackend(SequentialBackend(nesting_level=self.nesting_level))
        return count

    def _connected(
        self, initializer: Callable[..., object] | None, initargs: Iterable[object]
    ) -> ParallelzBackend:
        """Return a new backend that is bound to a view, for one `joblib.Parallel` object."""
        check_initializer(initializer)
        given = self._view
        find = self._find if given is None else lambda: (given, None)
        assert find is not None
        view, close = find()
        if initializer is not None:
            with ExitStack() as opened:
                if close is not None:
                    opened.callback(close)
                view, release = with_initializer(view, initializer, initargs)
                opened.callback(release)
                close = opened.pop_all().close
        backend = ParallelzBackend(
            view,
            find=find,
            close=close,
            initializer=self._initializer,
            initargs=self._initargs,
            nesting_level=self.nesting_level,
            inner_max_num_threads=self.inner_max_num_threads,
        )
        backend._is_set_up = initializer is not None
        return backend

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """Convert joblib's `n_jobs` to the number of batches that may run at once.

        That is normally at most one per engine. None and -1 mean all engines, and -2 all but
        one. But the result is at least 2 unless `n_jobs` is 1, because with 1 joblib runs the
        batches in this process instead of on the cluster.
        """
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        if n_jobs == 1:
            return 1
        engine_count = self._count_engines()
        if n_jobs is None:
            n_jobs = engine_count
        count = engine_count + 1 + n_jobs if n_jobs < 0 else min(n_jobs, engine_count)
        # With 1, joblib would run the batches in this process. That must not depend on how many
        # engines are there at this moment: some may be starting, or being replaced.
        return max(count, 2)

    def _count_engines(self) -> int:
        if self._view is not None:
            return len(self._view)
        assert self._find is not None
        view, close = self._find()
        try:
            return len(view)
        finally:
            if close is not None:
                close()

    def submit(
        self,
        func: Callable[[], object],
        callback: Callable[[Future[Any]], object] | None = None,
    ) -> Future[Any]:
        """Submit a batch of joblib as one task; at its end, call `callback` with its future."""
        assert self._executor is not None  # with the configuration of joblib
        # Send it as arguments, because engines would keep a function with all its data. Use its
        # parts, so that data that batches share is sent once.
        call, make, parts = _call, _same, [func]
        if isinstance(func, BatchedCalls):
            make, parts = func.__reduce__()[:2]
            call = _named(distinct_name(func.items[0][0]))
        future: Future[Any]
        try:
            future = task = self._executor.submit(
                call, self.inner_max_num_threads, make, *parts
            )
        except Exception as error:  # noqa: BLE001 - in a callback, joblib would wait forever
            future = Future()
            future.set_exception(error)
        else:
            self._futures[task] = None
            if self._is_aborted:  # by another thread, since joblib has checked that
                self._executor.cancel_soon([task])
            task.add_done_callback(lambda _: self._futures.pop(task, None))
        if callback is not None:
            # It submits further batches, which need the settings of this thread, too.
            context = copy_context()
            future.add_done_callback(lambda done: context.run(callback, done))
        return future

    def retrieve_result_callback(self, out: Future[Any]) -> object:
        """Show what a batch has printed, and return its results or raise its error."""
        return out.take(None, self._echo) if isinstance(out, TaskFuture) else out.result()

    def start_call(self) -> None:
        """Clear what a failed run has left; joblib calls this before each run of a Parallel.

        A Parallel that is used again after an error would otherwise cancel its new batches, or
        return results for the inputs of the failed run.
        """
        self._is_aborted = False
        # After an error, a reused Parallel would first return what the failed call has left.
        if left := getattr(self.parallel, "_ready_batches", None):
            left.queue.clear()

    def stop_call(self) -> None:
        """Tell the user how much of the batches' printed output was not shown, if any."""
        self._echo.finish()

    def abort_everything(self, ensure_ready: bool = True) -> None:  # noqa: FBT001, FBT002
        """Cancel all batches, including running ones, because nobody can get their results."""
        self._is_aborted = True
        if self._executor is not None:
            self._executor.cancel_soon(list(self._futures))
        self._futures.clear()

    def terminate(self) -> None:
        """Release what was set up for one Parallel; joblib calls this when that has ended.

        The engines keep running. Calling it again is harmless.
        """
        self.reset_batch_stats()
        if self._close is not None:
            self._close()
            self._close = self._view = self._executor = None

    def get_nested_backend(self) -> tuple[ParallelBackendBase, None]:
        """Return the backend that joblib uses if a batch itself calls `joblib.Parallel`.

        It is sequential, so that inner calls do not wait for engines that outer batches occupy.
        """
        return SequentialBackend(nesting_level=(self.nesting_level or 0) + 1), None


def register(name: str, *, make_default: bool, **engines: object) -> None:
    """Make parallelz available to ``joblib.parallel_config`` as the backend `name`.

    `engines` has keywords for `ParallelzBackend` that say where batches run.
    """
    make = partial(ParallelzBackend, **engines)  # type: ignore[arg-type]
    register_parallel_backend(name, make, make_default=make_default)
    if name == JOBLIB_NAME:
        register_parallel_backend(JOBLIB_ALIAS, make)


def _call(
    thread_count: int | None, make: Callable[..., Callable[[], object]], *parts: object
) -> object:
    if thread_count is None:
        return make(*parts)()
    from threadpoolctl import threadpool_limits  # slow, and few tasks need it

    with threadpool_limits(thread_count):  # the engine is running, so variables come too late
        return make(*parts)()


class _NamedCall:
    """A callable that runs a batch of joblib, and has the name of the user's function.

    The tasks get that name, so `max_running` and the history can tell functions apart.
    """

    def __init__(self, name: str) -> None:
        self.__name__ = name

    __call__ = staticmethod(_call)


_named = lru_cache(_NamedCall)  # the client reuses the definition of the same object


def _same(func: Callable[[], object]) -> Callable[[], object]:
    return func
