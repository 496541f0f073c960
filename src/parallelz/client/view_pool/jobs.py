"""The results and iterators that a pool returns, which behave like those of `multiprocessing`.

A *job* is one call of a pool. It goes on, prints and calls its callbacks whether or not anybody
waits for it, and it keeps its pool alive until then.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import cache, partial
from queue import Empty, SimpleQueue
from typing import Any, cast

from parallelz.client.maps.imap import Feed, Group
from parallelz.client.results.cancelling import cancel_soon
from parallelz.client.results.deadlines import deadline_of, time_left
from parallelz.client.results.outcomes import Failed
from parallelz.client.results.output.reader import OutputReader
from parallelz.client.results.task_group import places_of
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.pending.submission import Submission
from parallelz.display.display_data import KINDS
from parallelz.errors import (
    ClientClosed,
    ClusterError,
    RemoteError,
    as_original,
    is_parallelz_error,
)
from parallelz.items.spare_items import AHEAD_PER_WORKER
from parallelz.serialize.writable_arrays import with_writable_arrays
from parallelz.system.output.safe_writes import write_safely
from parallelz.system.processes.locks import lock_of_process
from parallelz.system.signals import waits

__tracebackhide__ = is_parallelz_error

logger = logging.getLogger(__name__)


Callback = Callable[[Any], object] | None

TERMINATED = "the pool was terminated before this result was ready"

AHEAD_PER_ENGINE_MAX = 256  # unfinished tasks of an imap
AHEAD_S = 0.02  # an imap submits tasks for about this long ahead


@cache
def _timeout_class() -> type[Exception]:
    """Return an error class that is both `TimeoutError` and `multiprocessing.TimeoutError`."""
    import multiprocessing  # slow, and every client imports this module

    bases = (multiprocessing.TimeoutError, TimeoutError)
    return type("TimeoutError", bases, {"__module__": __name__})


class Jobs:
    """Tracks a pool's unfinished calls, and releases its engines after the last one.

    A separate thread releases the engines when the pool is closed and all jobs have finished.

    This object does not refer to the pool, so that a pool without jobs can be
    garbage-collected. No method but `join` waits or takes a lock, so callbacks and finalizers
    may call them.

    Parameters
    ----------
    release
        Called once, in that thread.
    """

    def __init__(self, connection: Connection, release: Callable[[], object]) -> None:
        self.connection = connection
        self.pending: dict[Job, object] = {}  # with the pool, to keep it alive
        self.is_closed = self.is_terminated = False
        self._news: SimpleQueue[None] = SimpleQueue()
        self._thread = threading.Thread(
            target=self._run, args=[release], name="parallelz-pool", daemon=True
        )
        connection.pump.end_watchers.add(self)
        self._thread.start()

    def add(self, job: Job, pool: object) -> None:
        """Track a pool's call whose tasks were submitted; keep `pool` alive until it ends."""
        self.pending[job] = pool
        if self.is_terminated:  # by another thread, just now
            job.abandon(TERMINATED)

    def remove(self, job: Job) -> None:
        """Stop tracking a finished job, so that it no longer keeps the pool alive."""
        self.pending.pop(job, None)
        if self.is_closed and not self.pending:
            self._news.put(None)

    def close(self) -> None:
        """Mark the pool as closed, and return at once; its unfinished calls go on."""
        self.is_closed = True
        self._news.put(None)

    def terminate(self) -> None:
        """Ask the background thread to cancel all of the pool's calls and release its engines.

        This returns at once; `join` waits for the release. Unfinished results then raise
        ClusterError.
        """
        self.is_terminated = True
        self.close()

    def join(self) -> None:
        """Wait until the pool's engines are released.

        Inside a result's callback, return at once, because the release waits for that callback.
        """
        if not self.connection.callbacks.is_current:
            waits.join(self._thread)

    def take_end(self, reason: str) -> None:
        """Fail all unfinished calls of a pool, because its connection or the pool has ended."""
        for job in list(self.pending):
            job.abandon(reason)
        if self.connection.is_closed:
            self.close()

    def _run(self, release: Callable[[], object]) -> None:
        while not self.is_terminated and (self.pending or not self.is_closed):
            self._news.get()
        try:
            self.take_end(TERMINATED)
        finally:
            try:
                release()
            except ClusterError as error:  # no caller could catch it, and the results stand
                logger.warning("! %s", error)


class _Tasks:
    """A group of a pool's tasks that were submitted together, such as a map's chunks.

    It reads their values for the pool's result or iterator. It also prints their output as it
    arrives, because users expect to see what the workers of a `multiprocessing.Pool` print.
    """

    def __init__(self, connection: Connection, group: Group) -> None:
        self._connection = connection
        self.group, self.submission = group, group.submission
        self.readers: dict[int, OutputReader] = {}  # of tasks that have printed

    def watch(self, on_news: Callable[[int], object]) -> None:
        """Start printing these pool tasks' output, and report their progress until `unwatch`.

        `on_news` is called with a task's index whenever the task prints or ends, so it must
        check which has happened. That is how a pool's call finishes even if nobody waits for
        it.
        """
        submission = self.submission
        submission.live_watchers = (partial(self._look, on_news),)
        if submission.live or submission.answer or submission.unsliced:  # it was faster
            ended = [index for index, each in submission.notable_answers() if each.outputs]
            for index in [*ended, *(submission.live or ())]:
                self._print_soon(index)

    def unwatch(self) -> None:
        self.submission.live_watchers = ()

    def cancel(self) -> None:
        self.unwatch()
        self.submission.mark_failures_seen()
        with contextlib.suppress(ClientClosed, ClusterError):
            cancel_soon(self._connection, places_of(self.submission))

    def values(self) -> tuple[list[Any], list[Failed]]:
        """Unpickle the results of these finished pool tasks; return them and the failures.

        The first list has a value for each task in order, with a `Failed` for a failed one.
        """
        if self.submission.several is None:  # much faster for one task
            value = self.group.value(0, self.show)
            return [value], [value] if type(value) is Failed else []
        value_of = partial(self.group.value, show=self.show)
        return self.group.sliced.all(self.submission.count, value_of)

    def _look(self, on_news: Callable[[int], object], index: int) -> None:
        submission = self.submission
        answer = submission.answer if submission.several is None else submission.several[index]
        if index in (submission.live or ()) or getattr(answer, "outputs", None):
            self._print_soon(index)
        on_news(index)

    def _print_soon(self, index: int) -> None:
        self._reader(index)
        self._connection.callbacks.call(partial(self.show, self.submission, index))

    def _reader(self, index: int) -> OutputReader:
        return self.readers.setdefault(index, OutputReader((self.submission, index)))

    def show(self, _: Submission, index: int) -> None:
        """Write the new output of the pool task `index` to this process's own streams."""
        with lock_of_process("printing for a pool"):
            new = self._reader(index).read()
            for kind, text in zip(KINDS, () if new is None else new.texts, strict=False):
                if text:
                    write_safely(kind, text)


class PoolResult[T]:
    """A handle for a call of `Pool.apply_async`, `Pool.map_async` or `Pool.starmap_async`.

    It behaves like the ``AsyncResult`` of `multiprocessing`: `get` waits for the value, and the
    call's callbacks run even if nobody waits.

    Parameters
    ----------
    submitted
        The tasks, or the error that has prevented their submission, which `get` raises.
    compose
        A function that builds the call's value from the values of the tasks.
    """

    def __init__(
        self,
        pool: object,
        jobs: Jobs,
        submitted: Sequence[Submission] | Exception,
        compose: Callable[[list[Any]], T],
        callbacks: tuple[Callback, Callback],
        chunksize: int = 1,
    ) -> None:
        self._chunksize = chunksize  # see `_number_left`
        self._jobs = jobs
        self._compose = compose
        self._callbacks = callbacks
        self._called = threading.Event() if callbacks != (None, None) else None
        self._outcome: list[T | Failed] = []  # the first one counts
        if isinstance(submitted, Exception):
            self._outcome.append(Failed(submitted))
            submitted = ()
        connection = jobs.connection
        self._tasks = [_Tasks(connection, Group(connection.ledger, each)) for each in submitted]
        self._once = iter([True])  # several threads may see the end
        jobs.add(self, pool)
        for tasks in self._tasks:
            tasks.watch(self._look)
        self._look(0)

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {'ready' if self.ready() else 'pending'}>"

    @property
    def _number_left(self) -> int:
        """The number of unfinished chunks; progress bars for `multiprocessing.Pool` read it."""
        return sum(tasks.submission.pending_count for tasks in self._tasks)

    def ready(self) -> bool:
        """Return whether the call has finished, including its callback."""
        return self._have_ended() if self._called is None else self._called.is_set()

    def successful(self) -> bool:
        """Return whether the call has raised no error; raise ValueError if it is not ready."""
        if not self.ready():
            raise ValueError(f"{self!r} not ready")
        return not isinstance(self._read(), Failed)

    def wait(self, timeout: float | None = None) -> None:
        """Wait until the result is ready, or for `timeout` seconds."""
        if self._called is not None:
            waits.interruptibly(self._called.wait, timeout)
            return
        try:
            self._jobs.connection.wait(self._have_ended, timeout and max(timeout, 0))
        except (ClientClosed, ClusterError) as error:
            self.abandon(TERMINATED if self._jobs.is_terminated else str(error))

    def get(self, timeout: float | None = None) -> T:
        """Wait for the result and return it, or raise the error of the first failed item.

        Raises
        ------
        multiprocessing.TimeoutError
            If the result is not ready after `timeout` seconds.
        EngineError
            If a worker has died.
        """
        self.wait(timeout)
        if not self.ready():
            raise _timeout_class()(f"the result is not ready after {timeout} s")
        outcome = self._read()
        if isinstance(outcome, Failed):
            raise outcome.error.with_traceback(None)
        return outcome

    def abandon(self, reason: str) -> None:
        """Cancel the unfinished tasks of this call, so that `get` raises ClusterError.

        `reason` is the error's message. This keeps callers from waiting forever after the pool
        was terminated or the connection has ended. A call that has finished keeps its result.
        """
        if self._have_ended():
            return
        self._outcome.append(Failed(ClusterError(reason)))
        for tasks in self._tasks:
            tasks.cancel()
        self._look(0)

    def _have_ended(self) -> bool:
        for tasks in self._tasks:
            if tasks.submission.pending_count:
                return bool(self._outcome)
        return True

    def _look(self, _: int) -> None:
        if self._have_ended() and next(self._once, False):
            if self._called is not None or any(tasks.readers for tasks in self._tasks):
                self._jobs.connection.callbacks.call(self._finish)
            else:
                self._finish()

    def _finish(self) -> None:
        try:
            if self._called is not None and not self._jobs.is_terminated:
                self._call_back(*self._callbacks)
        finally:
            for tasks in self._tasks:
                tasks.unwatch()
            if self._called is not None:
                self._called.set()
            self._jobs.remove(self)

    def _call_back(self, callback: Callback, error_callback: Callback) -> None:
        if error_callback is None and any(k.submission.has_failed for k in self._tasks):
            return  # unread, so that it is logged unless the user calls `get`
        outcome = self._read()
        if not isinstance(outcome, Failed):
            if callback is not None:
                callback(outcome)
        elif error_callback is not None:
            error_callback(outcome.error)

    def _read(self) -> T | Failed:
        if not self._outcome:
            values, failures = [], []
            for more_values, more_failures in map(_Tasks.values, self._tasks):
                values += more_values
                failures += more_failures
            if failures:
                self._outcome.append(Failed(as_original(failures[0].error)))
            else:
                self._outcome.append(cast("T", with_writable_arrays(self._compose(values))))
        return self._outcome[0]


_Entry = tuple[_Tasks, int]
"""A task of an imap: its group, and its index there."""


class PoolIterator[T](Iterator[T]):
    """The iterator that `Pool.imap` and `Pool.imap_unordered` return.

    A thread reads the input as fast as the workers need it. The error of an item is raised in
    place of its result, and you can go on iterating.
    """

    def __init__(
        self,
        pool: Any,  # noqa: ANN401 - a `ViewPool`
        jobs: Jobs,
        feed: Feed,
        *,
        ordered: bool,
    ) -> None:
        self._jobs = jobs
        self._is_ordered = ordered
        self._entries: SimpleQueue[_Entry | Failed | None] = SimpleQueue()  # None: the end
        self._next: deque[_Entry | Failed | None] = deque()  # taken from there, but not read
        self._items: deque[object] = deque()  # of the task that was read last
        self._taking = threading.Lock()
        self._changed = threading.Condition()
        self._unfinished: dict[_Tasks, set[int]] = {}
        self._unfinished_count = self._low_count = 0
        self._end = ""  # why the job was abandoned
        jobs.add(self, pool)
        read = partial(self._read_input, feed, max(pool.size, 1))
        threading.Thread(target=read, name="parallelz-imap", daemon=True).start()

    def next(self, timeout: float | None = None) -> T:
        """Wait for the next result and return it.

        Raises
        ------
        multiprocessing.TimeoutError
            If it has not arrived after `timeout` seconds.
        """
        with self._taking:
            if not self._items:
                self._take(deadline_of(timeout))
            item = self._items.popleft()
        if type(item) is Failed:
            raise as_original(item.error).with_traceback(None)
        return cast("T", item)

    __next__ = next

    def abandon(self, reason: str) -> None:
        """Stop reading the input, cancel the tasks, and end the iteration with an error.

        The error is a ClusterError with `reason`. This keeps a loop over `imap` from waiting
        forever after the pool was terminated or the connection has ended.
        """
        with self._changed:
            if self._end:
                return
            self._end = reason
            unfinished, self._unfinished = self._unfinished, {}
            self._changed.notify()
        for tasks in unfinished:
            tasks.cancel()
        self._entries.put(Failed(ClusterError(reason)))
        self._entries.put(None)
        self._jobs.remove(self)

    def _take(self, until_s: float | None) -> None:
        """Wait for the next task of a pool's `imap`, and store its results for iteration.

        Raise a timeout error at the deadline `until_s`, and StopIteration if no task is left.
        """
        if not self._next:
            try:
                self._next.append(self._entries.get(timeout=time_left(until_s)))
            except Empty:
                raise _timeout_class()("the next result has not arrived in time") from None
        entry = self._next[0]
        if entry is None:
            raise StopIteration
        self._items += [entry] if isinstance(entry, Failed) else self._items_of(entry, until_s)
        self._next.clear()

    def _items_of(self, entry: _Entry, until_s: float | None) -> list[object]:
        tasks, place = entry
        count = tasks.group.lengths[place]
        has_ended = partial(tasks.submission.has_ended, place)
        try:
            if not self._jobs.connection.wait(has_ended, time_left(until_s)):
                raise _timeout_class()("the next result has not arrived in time")
        except (ClientClosed, ClusterError) as error:
            return [Failed(ClusterError(self._end or str(error)))] * count
        value = with_writable_arrays(tasks.group.value(place, tasks.show))
        if count == 1 or type(value) is Failed:
            return [value] * count
        return [
            Failed(k) if isinstance(k, RemoteError) else k for k in cast("list[Any]", value)
        ]

    # -- the thread that reads the input -----------------------------------------------------

    def _read_input(self, feed: Feed, engine_count: int) -> None:
        ahead = AHEAD_PER_WORKER
        try:
            while not self._end:
                room = ahead * engine_count - self._unfinished_count
                if room <= 0:
                    is_quick = self._wait_for(ahead * engine_count // 2) < AHEAD_S
                    ahead = ahead * 2 if is_quick else ahead // 2
                    ahead = min(max(ahead, AHEAD_PER_WORKER), AHEAD_PER_ENGINE_MAX)
                elif (group := feed.submit_next(room)) is None:
                    break
                elif isinstance(group, Failed):
                    self._fail(group)
                else:
                    self._watch(_Tasks(self._jobs.connection, group))
        except BaseException as error:  # noqa: BLE001 - the user's input may raise anything
            self._wait_for(0)
            self._entries.put(Failed(cast("Exception", error)))
        self._wait_for(0)
        if not self._end:
            self._entries.put(None)
            remove = partial(self._jobs.remove, self)
            self._jobs.connection.callbacks.call(remove)  # after the output

    def _wait_for(self, count: int) -> float:
        """Wait until at most `count` tasks of an `imap` are unfinished; return the seconds.

        This is the backpressure for the thread that reads the input. A short wait tells it that
        the tasks are quick, and that it should submit more ahead. Abandoning the `imap` ends
        the wait.
        """
        began_s = time.monotonic()
        with self._changed:
            self._low_count = count
            self._changed.wait_for(lambda: self._end or self._unfinished_count <= count)
        return time.monotonic() - began_s

    def _fail(self, unsent: Failed) -> None:
        if isinstance(unsent.error, ClientClosed | ClusterError):
            self.abandon(TERMINATED if self._jobs.is_terminated else str(unsent.error))
            return
        for _ in unsent.items or ():
            self._entries.put(unsent)

    def _watch(self, tasks: _Tasks) -> None:
        places = range(len(tasks.group.lengths))
        with self._changed:
            self._unfinished[tasks] = set(places)
            self._unfinished_count += len(places)
        if self._end:
            tasks.cancel()
            return
        for place in places if self._is_ordered else ():
            self._entries.put((tasks, place))
        tasks.watch(partial(self._look, tasks))
        for place in filter(tasks.submission.has_ended, places):
            self._look(tasks, place)

    def _look(self, tasks: _Tasks, place: int) -> None:
        with self._changed:
            places = self._unfinished.get(tasks, set())
            if place not in places or tasks.submission.is_pending(place):
                return
            places.remove(place)
            if not self._is_ordered:
                self._entries.put((tasks, place))
            if not places:
                del self._unfinished[tasks]
                tasks.unwatch()
            self._unfinished_count -= 1
            if self._unfinished_count == self._low_count:
                self._changed.notify()


Job = PoolResult[Any] | PoolIterator[Any]
