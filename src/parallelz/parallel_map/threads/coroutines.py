"""Runs the coroutines of tasks in one event loop, while the thread of each task waits.

The loop has a thread of its own, and lasts as long as the process, because clients belong to
the loop in which they were first used.
"""

from __future__ import annotations

import contextlib
import os
import re
import threading
import traceback
from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from types import CoroutineType
from typing import TYPE_CHECKING, Any

from parallelz.errors import chain_of, is_parallelz_error
from parallelz.parallel_map.map_errors import add_note

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

__tracebackhide__ = is_parallelz_error

WAKE_S = 0.1  # on Windows, Ctrl-C does not interrupt a wait

OTHER_LOOP_NOTE = (
    "A client or lock belongs to the event loop in which it was first used, and maps have their"
    " own. Create a new one before the map, and do not await it elsewhere. Create a session of"
    " aiohttp inside the function."
)
_OF_OTHER_LOOP = re.compile(
    "different (event )?loop|Event loop is closed|should be used inside a task"
)

_depth = ContextVar("depth", default=0)
"""How many coroutines wait for this map. Each blocks its loop, so the map needs another."""

_loops: dict[tuple[int, int], AbstractEventLoop] = {}  # by process and depth
_awaited: dict[int, Coroutine[Any, Any, object]] = {}  # by the thread that waits


class LoopThread(threading.Thread):
    def __init__(self, loop: AbstractEventLoop) -> None:
        super().__init__(name="parallelz-event-loop", daemon=True)
        self._loop = loop

    def run(self) -> None:
        while True:
            with contextlib.suppress(SystemExit, KeyboardInterrupt):  # their task has them, too
                self._loop.run_forever()


# `file_events` knows by the names `call_task` and `await_task` where a task begins.
def call_task(f: Callable[..., object], *row: object) -> object:
    """Call `f`, and await what it returns if that is a coroutine, in the present context."""
    value = f(*row)
    return _result_of(value) if type(value) is CoroutineType else value


def _result_of(coroutine: Coroutine[Any, Any, object]) -> object:
    import asyncio  # slow, and most maps never need it

    values, errors, has_ended = list[object](), list[BaseException](), threading.Event()

    async def await_task() -> None:
        _depth.set(_depth.get() + 1)
        try:
            values.append(await coroutine)
        except BaseException as error:  # noqa: BLE001 - a future would replace some kinds
            errors.append(error)
        has_ended.set()

    _awaited[threading.get_ident()] = coroutine
    future = asyncio.run_coroutine_threadsafe(await_task(), _loop())
    try:
        while not has_ended.wait(WAKE_S):
            pass
    except KeyboardInterrupt:  # with n=1
        future.cancel()
        has_ended.wait(WAKE_S)  # for its ``finally`` blocks
        raise
    finally:
        del _awaited[threading.get_ident()]
    if not errors:
        return values[0]
    if _is_of_other_loop(errors[0]):
        add_note(errors[0], OTHER_LOOP_NOTE)
    raise errors.pop()


def _loop() -> AbstractEventLoop:
    import asyncio

    key = os.getpid(), _depth.get()
    if key not in _loops:
        loop = asyncio.new_event_loop()
        if _loops.setdefault(key, loop) is loop:
            LoopThread(loop).start()
        else:  # another thread was quicker
            loop.close()
    return _loops[key]


def _is_of_other_loop(error: BaseException) -> bool:
    # openai wraps it in an error of its own.
    causes = (each for each in chain_of(error) if isinstance(each, RuntimeError))
    return any(_OF_OTHER_LOOP.search(str(each)) for each in causes)


def stack_for(thread: int) -> traceback.StackSummary:
    """Return the stack of the coroutine for which a thread waits; it is empty without one."""
    frames, awaited = [], _awaited.get(thread)
    while (frame := getattr(awaited, "cr_frame", None)) is not None:
        frames.append((frame, frame.f_lineno))
        awaited = getattr(awaited, "cr_await", None)
    return traceback.StackSummary.extract(frames)
