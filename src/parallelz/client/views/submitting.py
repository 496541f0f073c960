"""Turns calls into tasks with the options, seed and engines of a view, and notes them."""

from __future__ import annotations

import time
from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, cycle, islice
from typing import Protocol

from msgspec.structs import replace

from parallelz.client.results.async_result import AsyncResult, ResultValue
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.outgoing.definitions import Function, original_of
from parallelz.client.wire.pending.submission import Submission
from parallelz.errors import is_parallelz_error
from parallelz.ids import EngineId
from parallelz.protocol.messages import TaskOptions
from parallelz.seeds.seed_tag import with_seed_tag
from parallelz.seeds.streams import Streams
from parallelz.serialize.functions.definitions import Definition
from parallelz.serialize.payload import PLAIN, Call

__tracebackhide__ = is_parallelz_error


class SubmittingView(Protocol):
    """The members of a `View` that are needed to submit calls with its options and engines.

    The functions of this module take a view, but cannot import `View`, because its module
    imports them.
    """

    _connection: Connection
    _streams: Streams | None

    @property
    def _note(self) -> Callable[[Submission], Submission]: ...
    def _options(self) -> TaskOptions | None: ...
    def _set_up(self, function: Function) -> Function: ...
    def _engine_ids(self) -> list[EngineId] | None: ...


def streams_for(view: SubmittingView, function: Function) -> Streams | None:
    """Return the view's seeded random streams, to use for calls of a function.

    Return None if the view has no seed, or if the function is a built-in task such as `push`.
    """
    return None if isinstance(original_of(function), Definition | None) else view._streams


def stream_indices(view: SubmittingView) -> Sequence[int]:
    """Return the index of each item's random stream in a map; empty if there is no seed."""
    return () if view._streams is None else view._streams.indices


def options_with(view: SubmittingView, streams: Streams | None) -> TaskOptions | None:
    """Return a view's options for a task, with the seed of `streams`, if any, as a tag.

    The history thus records which seed the task had.
    """
    return view._options() if streams is None else with_seed_tag(view._options(), streams)


def submit_each(
    view: SubmittingView,
    function: Function,
    calls: Sequence[Call],
    indices: Iterable[object] = (),
    engine_ids: Sequence[EngineId] | None = None,
) -> Submission:
    """Submit a task for each call, with the view's options.

    If the view has a seed, `indices` selects the random streams of each call. A direct view
    gives the calls to its engines in turn, or to `engine_ids` if given.
    """
    connection = view._connection
    if not calls:
        return Submission(connection.session_id, 0, time.time()).with_tasks(0)
    if streams := streams_for(view, function):
        calls = [*map(streams.seeded, calls, indices)]
    function, options = view._set_up(function), options_with(view, streams)
    if engine_ids := engine_ids or view._engine_ids():
        turns = [*islice(cycle(engine_ids), len(calls))]
        return view._note(connection.submit_direct(function, [*calls], turns, options))
    return view._note(connection.submit_map(function, calls, options))


def call_each(
    view: SubmittingView, function: Definition, arguments: Iterable[tuple[object, ...]]
) -> ResultValue:
    """Run a task for each tuple of arguments, wait, and return the list of results."""
    submission = submit_each(view, function, [(PLAIN, args, {}) for args in arguments])
    return AsyncResult(view._connection, submission, is_single=False).get_or_cancel()


def submit_waiting(
    view: SubmittingView, function: Definition, args: tuple[object, ...]
) -> AsyncResult:
    """Submit a call whose arguments may be unfinished results, without waiting for them.

    The task is load-balanced among the view's engines even for a direct view, because
    submitting a direct task would wait here for those results.
    """
    connection, options = view._connection, view._options()
    if engine_ids := view._engine_ids():
        options = replace(options or TaskOptions(), engine_ids=engine_ids)
    submission = connection.submit_task(view._set_up(function), (PLAIN, args, {}), options)
    return AsyncResult(connection, view._note(submission), is_single=True)


class TaskNumbers:
    """Records which of a client's tasks one view has submitted, in order of submission.

    The task numbers are stored as ranges, so a long map takes little memory. Any thread may use
    this.
    """

    def __init__(self) -> None:
        # The first number and the end of each range of this view's tasks. There may be millions
        # if several views take turns, so they must not be objects.
        self._runs = array("q")

    def note(self, submission: Submission) -> Submission:
        """Record a submission's tasks as belonging to this view, and return the submission."""
        first, runs = submission.first_number, self._runs
        end = first + submission.count
        # Nothing is called between the condition and its consequence, so no other thread can
        # come between them. A lock would take longer.
        if runs and runs[-1] == first:
            runs[-1] = end
        else:
            runs.extend((first, end))
        return submission

    def __iter__(self) -> Iterator[int]:
        """Yield the numbers of all tasks that this view has submitted, the oldest first."""
        runs = self._runs[:]  # because other threads may submit
        return chain.from_iterable(map(range, runs[::2], runs[1::2]))

    def last(self) -> int:
        """Return the number of the view's latest task; raise IndexError if there is none."""
        if not self._runs:
            raise IndexError("this view has submitted nothing yet")
        return self._runs[-1] - 1
