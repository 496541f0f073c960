"""Runs the coroutines that tasks return, in one event loop that lasts as long as the engine.

So objects that belong to a loop, such as the session of an HTTP client, serve many tasks. The
loop runs in the main thread, and only while a task waits for it. Other tasks are therefore free
to call `asyncio.run`, and interrupts reach coroutines as they reach any other code.
"""

from __future__ import annotations

import contextlib
import functools
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from types import CoroutineType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop, Task

Run = Callable[[], object]
"""Runs a loop until it is stopped."""


def awaited(value: object) -> object:
    """Run a coroutine to its end and return its result; return any other value unchanged."""
    if type(value) is not CoroutineType:
        return value
    with running_together([value]) as result_of:
        return result_of(0)


@contextlib.contextmanager
def running_together(values: Sequence[object]) -> Iterator[Callable[[int], object]]:
    """Run the coroutines among these values concurrently; yield a function to get results.

    That function takes an index, waits for the coroutine there, and returns its result. For any
    other value, it returns the value.

    If the block raises an error, the unfinished ones are cancelled, and may clean up.
    """
    with _free_loop() as (loop, run):
        tasks: dict[int, Task[object]] = {}

        def result_of(index: int) -> object:
            if index not in tasks:
                return values[index]
            _run_until_done(tasks[index], run)
            return tasks[index].result()

        try:
            for index, value in enumerate(values):
                if type(value) is CoroutineType:
                    tasks[index] = loop.create_task(value)
            yield result_of
        except BaseException as error:
            _cancel([*tasks.values()], run, error)
            raise


def discard(values: Iterable[Any]) -> None:
    """Close the coroutines among some values, so that Python does not warn that none ran."""
    for value in values:
        if type(value) is CoroutineType:
            value.close()


def _run_until_done(task: Task[object], run: Run) -> None:
    # After an interrupt, `run_until_complete` may leave a callback that fails its next call.
    if not task.done():
        task.add_done_callback(lambda _: task.get_loop().stop())
    while not task.done():
        run()


def _cancel(tasks: Sequence[Task[object]], run: Run, cause: BaseException) -> None:
    """Cancel asyncio tasks, and wait until they have ended or another interrupt arrives.

    This lets their ``finally`` blocks run, and keeps them from continuing during a later task.
    `cause` is the error that led to the cancellation, and is ignored if the tasks raise it
    again.
    """
    for task in tasks:
        task.cancel()
    for task in tasks:
        while not task.done():
            try:
                _run_until_done(task, run)
            except BaseException as error:
                if error is not cause:  # which passes from a task to those that await it
                    raise
        if not task.cancelled():
            task.exception()  # otherwise asyncio logs it


@contextlib.contextmanager
def _free_loop() -> Iterator[tuple[AbstractEventLoop, Run]]:
    """Yield a loop for a task's coroutines, and a function that runs it until stopped."""
    import asyncio  # slow, and most engines never need it

    if not _is_loop_running():
        loop = _lasting_loop(os.getpid())
        yield loop, loop.run_forever
    else:  # a coroutine blocks in `get()`, and has lent its engine to this task
        with contextlib.closing(asyncio.new_event_loop()) as loop:
            yield loop, functools.partial(_run_in_thread, loop)


@functools.cache
def _lasting_loop(_pid: int) -> AbstractEventLoop:
    import asyncio

    return asyncio.new_event_loop()


def _run_in_thread(loop: AbstractEventLoop) -> None:
    from concurrent.futures import ThreadPoolExecutor

    with ThreadPoolExecutor(1) as thread:
        try:
            thread.submit(loop.run_forever).result()
        except BaseException:
            loop.call_soon_threadsafe(loop.stop)
            raise


def _is_loop_running() -> bool:
    import asyncio

    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
