"""`parallelz.imap`: the `imap` of a view, on workers that end with the loop."""

from __future__ import annotations

import itertools
from collections.abc import (
    Callable,
    Coroutine,
    Generator,
    Iterable,
    Iterator,
    Mapping,
)
from contextlib import ExitStack, suppress
from typing import (
    TYPE_CHECKING,
    Any,
    Literal,
    Self,
    SupportsIndex,
    TypeVar,
    Unpack,
    overload,
)

from parallelz.client.maps.arguments import length_of
from parallelz.client.maps.backlog import Backlog
from parallelz.client.maps.imap import LazyMapIterator
from parallelz.client.maps.loop_display import LoopDisplay
from parallelz.client.maps.seeds import Seed
from parallelz.client.wire.outgoing.slicing import known_count
from parallelz.errors import ParallelzError, is_parallelz_error
from parallelz.parallel_map.cluster_choice import ClusterChoice
from parallelz.parallel_map.map_call import MapCall, RareOptions
from parallelz.parallel_map.map_errors import end_map
from parallelz.parallel_map.placement import Placement
from parallelz.parallel_map.workers import Workers
from parallelz.pitfalls.linter import check_results
from parallelz.serialize.exceptions import take_earlier_values
from parallelz.serialize.functions.cache import name_of
from parallelz.serialize.lazy_input.passive import are_in_memory
from parallelz.serialize.writable_arrays import with_writable_arrays
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import CorrectnessWarning

if TYPE_CHECKING:
    from parallelz.client.cache.calls import CacheChoice

__tracebackhide__ = is_parallelz_error

R = TypeVar("R")


class Results(Iterator[R]):
    """The iterator of `imap`. It is closed when it is dropped, and after a ``with`` block."""

    def __init__(self, results: Generator[R, None, None]) -> None:
        self._results = results

    def __next__(self) -> R:
        return next(self._results)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Cancel the remaining tasks, and end the workers."""
        self._results.close()


@overload
def imap(
    f: Callable[..., Coroutine[Any, Any, R]],
    /,
    *sequences: Iterable[object],
    n: SupportsIndex | None = None,
    ordered: bool = True,
    seed: Seed | None = None,
    cache: CacheChoice | None = None,
    retries: int | None = None,
    max_runtime: float | None = None,
    return_exceptions: Literal[False] = False,
    progress: bool = True,
    label: str | None = None,
    chunksize: SupportsIndex | None = None,
    strict: bool | None = None,
    copy: bool = True,
    context: object = None,
    cluster_options: Mapping[str, Any] | None = None,
    **flags: Unpack[RareOptions],
) -> Results[R]: ...
@overload
def imap(
    f: Callable[..., R],
    /,
    *sequences: Iterable[object],
    n: SupportsIndex | None = None,
    ordered: bool = True,
    seed: Seed | None = None,
    cache: CacheChoice | None = None,
    retries: int | None = None,
    max_runtime: float | None = None,
    return_exceptions: Literal[False] = False,
    progress: bool = True,
    label: str | None = None,
    chunksize: SupportsIndex | None = None,
    strict: bool | None = None,
    copy: bool = True,
    context: object = None,
    cluster_options: Mapping[str, Any] | None = None,
    **flags: Unpack[RareOptions],
) -> Results[R]: ...
@overload
def imap(
    f: Callable[..., object],
    /,
    *sequences: Iterable[object],
    n: SupportsIndex | None = None,
    ordered: bool = True,
    seed: Seed | None = None,
    cache: CacheChoice | None = None,
    retries: int | None = None,
    max_runtime: float | None = None,
    return_exceptions: bool,
    progress: bool = True,
    label: str | None = None,
    chunksize: SupportsIndex | None = None,
    strict: bool | None = None,
    copy: bool = True,
    context: object = None,
    cluster_options: Mapping[str, Any] | None = None,
    **flags: Unpack[RareOptions],
) -> Results[Any]: ...


def imap(
    f: Callable[..., object],
    /,
    *sequences: Iterable[object],
    n: SupportsIndex | None = None,
    ordered: bool = True,
    seed: Seed | None = None,
    cache: CacheChoice | None = None,
    retries: int | None = None,
    max_runtime: float | None = None,
    return_exceptions: bool = False,
    progress: bool = True,
    label: str | None = None,
    chunksize: SupportsIndex | None = None,
    strict: bool | None = None,
    copy: bool = True,
    context: object = None,
    cluster_options: Mapping[str, Any] | None = None,
    **flags: Unpack[RareOptions],
) -> Results[Any]:
    """Call `f` on each item in parallel, and return an iterator over the results.

    ::

        for fit in parallelz.imap(fit_star, read_stars()):
            save(fit)

    The keywords, random numbers and cache entries are those of `map`. An error is raised in
    place of its result, and ends the iteration. The workers end with the loop, also after
    ``break``, or with the last result if the input has a length. If you keep the iterator in a
    variable and may stop early, use it in a ``with`` block, or call its ``close()``.

    This call captures the globals of `f`, so tasks do not see what the loop changes later. Each
    item is captured when it is read. Workers that are forks hold the files and pipes that were
    open at this call: to close one before the loop ends, pass ``context="spawn"``.

    Parameters
    ----------
    *sequences
        They may be endless. They are read while you take results, a few tasks per worker ahead.
        If their length is known, workers pass a slow item until 64 MiB of results wait.
    copy
        False also captures the items of lists, tuples and arrays at this call.
    ordered
        False: yield results as they finish, so that a slow item does not hold up the others.
    """
    common = {
        "seed": seed,
        "cache": cache,
        "retries": retries,
        "max_runtime": max_runtime,
        "label": label,
    }
    call = MapCall(
        f,
        sequences,
        n,
        progress,
        return_exceptions,
        chunksize,
        strict,
        context,
        cluster_options,
        {**common, **flags},
        copy,
    )
    call.check("imap")
    results = _run(call, is_ordered=ordered)
    next(results, None)
    return Results(results)


def _run(call: MapCall, *, is_ordered: bool) -> Generator[Any, None, None]:
    """Start the map and yield None; then yield its results."""
    lengths = [length for length in map(length_of, call.sequences) if length is not None]
    count = min(lengths, default=None)
    if count == 0:
        if call.strict:
            next(zip(*call.sequences, strict=True), None)  # raises if an iterator has items
        return
    last: list[object] = []  # `zip` never asks further, so the workers end before it comes
    choice = ClusterChoice(Placement(call, count))
    with choice.workers() as workers, ExitStack() as shown:
        workers.check(call.f, call.sequences)
        results = workers.view.imap(
            call.f,
            *call.sequences,
            ordered=is_ordered,
            chunksize=call.chunksize,
            return_exceptions=call.return_exceptions,
            strict=bool(call.strict),
        )
        shown.callback(_close, results, workers)
        if is_ordered:
            backlog = Backlog(
                workers.view.__len__, call.sequences, ends_at_error=not call.return_exceptions
            )
            results._pass_slow_items(backlog)
        bar = None
        if call.progress:
            from parallelz.client.results.progress import Bar

            label = workers.view.label or name_of(call.f)
            bar = shown.enter_context(Bar(count or 0, "task", label))
        display = LoopDisplay(workers.connection, results, bar)
        shown.callback(display.finish)
        with suppress(GeneratorExit):  # leaving the loop is no error
            yield from _hand_over(None, workers)
            has_values = False
            for number, value in enumerate(_values(call, results, workers), 1):
                has_values |= value is not None
                display.count_result()
                choice.lost_forks.explain([value])
                if number == count and results._is_exhausted():
                    last.append(with_writable_arrays(value))
                else:
                    yield from _hand_over(with_writable_arrays(value), workers)
            if (
                not call.copy
                and are_in_memory(call.sequences)
                and known_count(call.sequences) != count
            ):
                warn_user(
                    "the input of this imap has changed its length, but with copy=False, the"
                    " tasks have got the items that it had at the call. Pass iter(items)",
                    CorrectnessWarning,
                )
            if not has_values:
                check_results(call.f, [])
    yield from last


def _values(call: MapCall, results: LazyMapIterator, workers: Workers) -> Iterator[object]:
    """Yield the results up to the first error, also those that its chunk had finished."""
    try:
        yield from itertools.chain(results)  # which hides its `close`
    except (Exception, KeyboardInterrupt) as error:
        end_map(error, workers, results._unfinished, call.sequences)
        yield from take_earlier_values(error)
        raise


def _hand_over(value: object, workers: Workers) -> Iterator[object]:
    """Yield to the program, whose own writes to its files then need no warning."""
    files = workers.files
    for text in files.warnings() if files else ():
        warn_user(text, CorrectnessWarning)
    try:
        yield value
    finally:
        if files:
            files.resume()


def _close(results: LazyMapIterator, workers: Workers) -> None:
    workers.cancel(task for task, _ in results._unfinished())
    with suppress(ParallelzError):  # the cluster is gone
        results.close()
