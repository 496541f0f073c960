"""Engines as a `concurrent.futures.Executor`, for programs that use one."""

from __future__ import annotations

import contextlib
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sized
from concurrent.futures import BrokenExecutor, Executor, Future
from functools import partial
from types import TracebackType
from typing import Any, Generic, SupportsIndex, TypeVar, cast

from parallelz.client.results.outcomes import Failed, outcome_of
from parallelz.client.results.output.echo import OutputEcho, echo_outputs
from parallelz.client.results.task_group import cancel_soon, deadline_of
from parallelz.client.tasks import abort
from parallelz.client.views.executor_maps import ExecutorMaps, UnreadOutput, group_size_for
from parallelz.client.views.imap import Feed, are_in_memory, submitter_of
from parallelz.client.views.partition import check_iterable
from parallelz.client.views.seeds import Streams
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.outgoing.definitions import Function
from parallelz.client.wire.pending.submission import Submission
from parallelz.client.wire.queries import ask_state
from parallelz.errors import ClientClosed, ClusterError
from parallelz.ids import TaskId
from parallelz.options.values import integer_of
from parallelz.serialize.payload import PLAIN, Call
from parallelz.serialize.reducers.unsendable import never_sent
from parallelz.serialize.writable_arrays import wanting_writable, with_writable_arrays
from parallelz.system import log_relay
from parallelz.system.signal_delay import signal_delay

T = TypeVar("T")
V = TypeVar("V")  # the class of a view

Arguments = Any

CANCEL_WAIT_S = 0.25
"""How long to wait for an engine to report whether a task queued there has started."""

_UNREAD = object()


class TaskFuture(Future[T]):
    """The result of a task, as a `concurrent.futures.Future`. `ViewExecutor.submit` returns it.

    Attributes
    ----------
    msg_id
        The id of its task, such as for ``rc.get_result(future.msg_id)``.
    reading
        The lock of the thread that unpickles the result.

    Notes
    -----
    A separate thread runs all callbacks, one after the other. They may wait for results.
    """

    def __init__(self, executor: ViewExecutor[Any], submission: Submission) -> None:
        super().__init__()
        self._executor = executor
        self._submission = submission
        self._is_taken = False  # True: a thread is about to set its result
        self._outcome: Any = _UNREAD
        self._is_output_seen = False
        self.reading = threading.Lock()
        self.msg_id: TaskId = submission.task_id(0)

    @property
    def msg_ids(self) -> list[TaskId]:
        """The id of its task in a list, as results of several tasks have them."""
        return [self.msg_id]

    def cancel(self) -> bool:
        """Abort the task if it has not started; return whether it will not run."""
        if not self.done():
            self._executor.give_up([self])
        return self.cancelled()

    def running(self) -> bool:
        """Return whether an engine is running the task now, which the controller knows."""
        if self.done():
            return False
        with contextlib.suppress(ClientClosed, ClusterError):
            return ask_state(self._executor.connection, list[bool], "running", self.msg_ids)[0]
        return False

    def result(self, timeout: float | None = None) -> T:
        """Wait, and return what the function returned or raise what it raised.

        Raises
        ------
        TimeoutError
            The task has not ended in time. It continues.
        concurrent.futures.CancelledError
            The task was cancelled or aborted.
        EngineError
            The engine died.
        concurrent.futures.BrokenExecutor
            The client was closed, or the controller ended, before the result arrived.
        """
        self._await(timeout)
        self._show_output()
        return super().result()

    def exception(self, timeout: float | None = None) -> BaseException | None:
        """Wait, and return what the function raised; None if it returned. See `result`."""
        self._await(timeout)
        self._show_output()
        return super().exception()

    def take(self, timeout: float | None, echo: OutputEcho) -> T:
        """Return the result as `result` does, and write the output of the task to `echo`."""
        self._await(timeout)
        if self._see_output():
            echo.add(self._submission, 0)
        return super().result()

    def _show_output(self) -> None:
        """Write what the task has printed, once."""
        if self._see_output():
            echo_outputs([self._submission], has_headings=False)

    def _see_output(self) -> bool:
        """Return whether the caller is the first to see the output of the task."""
        with self._executor.lock:
            is_first, self._is_output_seen = not self._is_output_seen, True
            if is_first:
                self._executor.unread.drop(self._submission)
        return is_first

    def _await(self, timeout: float | None) -> None:
        # This thread may drive the connection itself, which is faster than being woken.
        if not self.is_set and not self._executor.wait_for([self], timeout):
            raise TimeoutError("the task has not ended in time; it continues")

    def add_done_callback(self, fn: Callable[[Future[T]], object]) -> None:
        """Call ``fn(self)`` when the task has ended; immediately if it has."""
        if self.is_set:
            super().add_done_callback(fn)
        else:
            super().add_done_callback(partial(self._call_back, fn))

    def _call_back(self, fn: Callable[[Future[T]], object], _: Future[T]) -> None:
        callbacks = self._executor.connection.callbacks
        if self.cancelled() or callbacks.is_current:
            fn(self)
        else:
            callbacks.call(partial(fn, self))

    def done(self) -> bool:
        """Return whether the task has ended, or will never have a result."""
        return not self._submission.pending_count or self.is_set

    @property
    def has_ended(self) -> bool:
        """The same as `done`, under its name in the first release."""
        return self.done()

    def cancelled(self) -> bool:
        """Return whether the task was aborted before it started."""
        answer = self._submission.answers[0]
        if answer is not None and answer.status == "aborted":
            self.take_answer()
        return super().cancelled()

    @property
    def is_set(self) -> bool:
        """Whether the result is set, which happens soon after the task has ended."""
        return super().done()

    def take_answer(self) -> None:
        """Set the result from the answer of the task.

        After a KeyboardInterrupt, the result is either set or not, and another thread can do
        this again.
        """
        answer = self._submission.answers[0]
        assert answer is not None
        if answer.status == "aborted" and super().cancel():
            signal_delay.call_whole(self._notify_cancel)
            return
        with self.reading:
            if self._outcome is _UNREAD:
                ledger = self._executor.connection.ledger
                self._outcome = with_writable_arrays(outcome_of(ledger, self._submission, 0))
        signal_delay.call_whole(partial(self._settle, self._outcome))

    def fail(self, error: Exception) -> None:
        """Set an error instead of a result that will never arrive."""
        signal_delay.call_whole(partial(self._settle, Failed(error)))

    def note_running(self) -> None:
        """Record that the task could not be aborted, because it is running."""
        with self._executor.lock:
            if not (self._is_taken or super().running()):
                self._is_taken = not self.set_running_or_notify_cancel()

    def _notify_cancel(self) -> None:
        if self._take():
            self.set_running_or_notify_cancel()

    def _settle(self, outcome: object) -> None:
        if not self._take():
            return
        if isinstance(outcome, Failed):
            self.set_exception(outcome.error)
        else:
            self.set_result(cast(T, outcome))

    def _take(self) -> bool:
        """Return whether the caller is the first, and so the one that sets the result."""
        with self._executor.lock:
            is_first, self._is_taken = not self._is_taken, True
            if is_first and not self._is_output_seen:
                self._executor.unread.add(self._submission)
        self._executor.forget(self)
        return is_first


@never_sent
class ViewExecutor(Executor, Generic[V]):
    """Runs calls on the engines of a view: ``view.executor`` and ``rc.executor()``.

    `shutdown` ends the executor, but not the engines, which belong to the cluster. Arrays
    among arguments and results are writable copies, as with `ProcessPoolExecutor`.

    Parameters
    ----------
    submit
        Submits a task for each call.
    streams
        The random streams of the view, if it has a seed.
    may_group
        Whether `submit` accepts more than one call.

    Attributes
    ----------
    lock
        Guards which thread sets the result of a future.
    is_shut_down
        Whether it refuses new calls.
    unread
        The output of tasks whose results nobody has taken.
    view
        The view that runs the calls.
    """

    def __init__(
        self,
        connection: Connection,
        submit: Callable[..., Submission],
        view: V,
        streams: Streams | None = None,
        *,
        may_group: bool = False,
    ) -> None:
        self.connection = connection
        self.view = view
        self.lock = threading.Lock()
        self.is_shut_down = False
        self.unread = UnreadOutput()
        self._submit = submit
        self._streams = streams
        self._may_group = may_group
        self._maps = ExecutorMaps(connection, self.unread, self.lock)
        # Futures without a result, by task id. One that has its result is removed, so that the
        # result can be freed as soon as the user drops the future.
        self._pending: dict[TaskId, TaskFuture[Any]] = {}
        connection.pump.end_watchers.add(self)
        log_relay.users.add(self)

    @property
    def size(self) -> int:
        """The number of its engines, for libraries that ask a pool for its size."""
        return len(cast("Sized", self.view))

    _max_workers = size  # which dask reads from executors of the standard library

    def submit(
        self, fn: Callable[..., T], /, *args: Arguments, **kwargs: Arguments
    ) -> TaskFuture[T]:
        """Call ``fn(*args, **kwargs)`` on an engine; return its future at once.

        Raises
        ------
        RuntimeError
            The executor was shut down.
        concurrent.futures.BrokenExecutor
            The client was closed.
        SerializationError
            Something in the call cannot be pickled.
        """
        call, streams = (PLAIN, args, kwargs), self._streams
        submission = self._submit_calls(
            fn, call if streams is None else streams.seeded_next(call)
        )
        future: TaskFuture[Any] = TaskFuture(self, submission)
        self._pending[future.msg_id] = future
        submission.watch(partial(self._answered, future.msg_id))
        if future.done():
            self._answered(future.msg_id, 0)
        return future

    def _submit_calls(self, fn: Function, *calls: Call) -> Submission:
        if self.is_shut_down:
            raise RuntimeError("cannot schedule new futures after shutdown")
        try:
            return self._submit(fn, *map(wanting_writable, calls))
        except ClientClosed as error:
            raise BrokenExecutor(str(error)) from error

    def _answered(self, task_id: TaskId, _: int) -> None:
        """Hand the result to the callback thread, because this thread may be the driver."""
        self.connection.callbacks.call(partial(self._take_answer, task_id))

    def _take_answer(self, task_id: TaskId) -> None:
        """Set the result of a future, unless a thread that waited for it has done so."""
        future = self._pending.get(task_id)
        if future is None:
            return
        reading = future.reading
        del future
        with reading:
            pass
        future = self._pending.get(task_id)
        if future is not None:
            future.take_answer()

    def forget(self, future: TaskFuture[Any]) -> None:
        """Drop the reference to a future whose result is being set."""
        self._pending.pop(future.msg_id, None)

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Arguments],
        timeout: float | None = None,
        chunksize: SupportsIndex = 1,
        buffersize: SupportsIndex | None = None,
    ) -> Iterator[T]:
        """Call the function with the items of the iterables; return an iterator over results.

        They come in the order of the items.

        Parameters
        ----------
        timeout
            Seconds from this call within which all results must arrive.
        chunksize
            Items per task.
        buffersize
            How many tasks may be unfinished or have a result that you have not taken yet. The
            input is read as you take results. None: read all of it now.

        Raises
        ------
        TimeoutError
            A result has not arrived in time. This, any other exception and the end of the
            iterator abort the tasks that have not started.
        """
        size = None if buffersize is None else integer_of(buffersize)
        if buffersize is not None and size is None:
            raise TypeError(f"buffersize must be an integer or None, not {buffersize!r}")
        if size is not None and size < 1:
            raise ValueError(f"buffersize must be None or 1 or more, not {buffersize!r}")
        check_iterable(iterables)
        until_s = deadline_of(timeout)
        count = 1
        if self._may_group and size is None and chunksize == 1 and are_in_memory(iterables):
            count = group_size_for(min(map(len, cast("list[Sized]", iterables)), default=0))
        streams = self._streams if iterables else None
        submit = submitter_of(self.connection, fn, self._submit_calls)
        ledger = self.connection.ledger
        feed = Feed(ledger, submit, iterables, chunksize, streams, may_group=True)
        return self._maps.results(feed, count, size, until_s)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool | None:
        """Wait for all tasks; after Ctrl-C, cancel them first."""
        if isinstance(error, KeyboardInterrupt):
            self._cancel_all()
            error.add_note("The tasks of this executor were cancelled.")
        return super().__exit__(kind, error, trace)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001, FBT002
        """Refuse new calls.

        Parameters
        ----------
        wait
            Whether to wait until all tasks have ended, and to show the output of those whose
            results you have not read.
        cancel_futures
            Whether to abort the tasks that have not started.
        """
        self.is_shut_down = True
        log_relay.users.discard(self)
        if cancel_futures:
            self._maps.abort()
            self.give_up(list(self._pending.values()))
        if wait:
            self.wait_for(list(self._pending.values()), None)
            self._maps.wait()
            self.unread.show()

    def terminate_workers(self) -> None:
        """Shut down without waiting, and cancel all tasks, including those that are running.

        Unlike the workers of a `ProcessPoolExecutor`, the engines stay, because they belong to
        the cluster. Running tasks are interrupted. `kill_workers` does the same.
        """
        self.is_shut_down = True
        self._cancel_all()

    kill_workers = terminate_workers

    def _cancel_all(self) -> None:
        self.cancel_soon(list(self._pending.values()))
        self._maps.cancel_soon()

    def give_up(self, futures: list[TaskFuture[Any]]) -> None:
        """Abort those of the tasks that have not started."""
        waiting = [future for future in futures if not future.done()]
        if not waiting or self.connection.is_closed:
            return
        abort(self.connection, [future.msg_id for future in waiting])
        self.wait_for(waiting, CANCEL_WAIT_S)
        for future in waiting:
            if not future.done():
                future.note_running()

    def cancel_soon(self, futures: list[TaskFuture[Any]]) -> None:
        """Cancel tasks, including those that run, without waiting until they end."""
        found = (self.connection.ledger.find(future.msg_id) for future in futures)
        cancel_soon(self.connection, [place for place in found if place is not None])

    def wait_for(self, futures: list[TaskFuture[Any]], timeout_s: float | None) -> bool:
        """Wait until all results have arrived, and set them; return whether they have."""
        rest = deque(futures)

        def are_done() -> bool:
            while rest and rest[0].done():
                rest.popleft()
            return not rest

        try:
            is_done = self.connection.wait(are_done, timeout_s)
        except (ClientClosed, ClusterError) as error:
            self.take_end(str(error))
            is_done = True
        for future in futures:
            if future.done() and not future.is_set:
                future.take_answer()
        return is_done

    def take_end(self, reason: str) -> None:
        """Set an error for all futures whose results will never arrive."""
        for future in list(self._pending.values()):
            if not future.done():
                future.fail(BrokenExecutor(reason))
