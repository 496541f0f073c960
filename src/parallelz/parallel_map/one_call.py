"""`parallelz.map`: a function and its items, and the list of results."""

from __future__ import annotations

import gc
import logging
from collections.abc import (
    Callable,
    Coroutine,
    Iterable,
    Mapping,
    Sequence,
)
from typing import (
    TYPE_CHECKING,
    Any,
    Literal,
    SupportsIndex,
    TypeVar,
    Unpack,
    overload,
)

from parallelz.client.maps.arguments import check_keywords, read_strictly
from parallelz.client.maps.partition import columns
from parallelz.client.maps.seeds import Seed
from parallelz.errors import is_parallelz_error
from parallelz.options.values import integer_of
from parallelz.parallel_map.bare.choice import why_not_bare
from parallelz.parallel_map.finished import MapResults, add_results
from parallelz.parallel_map.map_call import MapCall, RareOptions
from parallelz.parallel_map.placement import Placement
from parallelz.pitfalls.linter import check_results, watching_variables
from parallelz.protocol.safe_strings import brief_repr
from parallelz.serialize.functions.cache import name_of
from parallelz.serialize.lazy_input.passive import are_in_memory

if TYPE_CHECKING:
    from parallelz.client.cache.calls import CacheChoice

__tracebackhide__ = is_parallelz_error

logger = logging.getLogger(__name__)

CHECKED_COUNT = 3

R = TypeVar("R")


@overload
def map(
    f: Callable[..., Coroutine[Any, Any, R]],
    /,
    *sequences: Iterable[object],
    n: SupportsIndex | None = None,
    seed: Seed | None = None,
    cache: CacheChoice | None = None,
    retries: int | None = None,
    max_runtime: float | None = None,
    return_exceptions: Literal[False] = False,
    check: bool | SupportsIndex = False,
    progress: bool = True,
    label: str | None = None,
    chunksize: SupportsIndex | None = None,
    strict: bool | None = None,
    copy: bool = True,
    context: object = None,
    cluster_options: Mapping[str, Any] | None = None,
    **flags: Unpack[RareOptions],
) -> list[R]: ...
@overload
def map(
    f: Callable[..., R],
    /,
    *sequences: Iterable[object],
    n: SupportsIndex | None = None,
    seed: Seed | None = None,
    cache: CacheChoice | None = None,
    retries: int | None = None,
    max_runtime: float | None = None,
    return_exceptions: Literal[False] = False,
    check: bool | SupportsIndex = False,
    progress: bool = True,
    label: str | None = None,
    chunksize: SupportsIndex | None = None,
    strict: bool | None = None,
    copy: bool = True,
    context: object = None,
    cluster_options: Mapping[str, Any] | None = None,
    **flags: Unpack[RareOptions],
) -> list[R]: ...
@overload
def map(
    f: Callable[..., object],
    /,
    *sequences: Iterable[object],
    n: SupportsIndex | None = None,
    seed: Seed | None = None,
    cache: CacheChoice | None = None,
    retries: int | None = None,
    max_runtime: float | None = None,
    return_exceptions: bool,
    check: bool | SupportsIndex = False,
    progress: bool = True,
    label: str | None = None,
    chunksize: SupportsIndex | None = None,
    strict: bool | None = None,
    copy: bool = True,
    context: object = None,
    cluster_options: Mapping[str, Any] | None = None,
    **flags: Unpack[RareOptions],
) -> list[Any]: ...


def map(
    f: Callable[..., object],
    /,
    *sequences: Iterable[object],
    n: SupportsIndex | None = None,
    seed: Seed | None = None,
    cache: CacheChoice | None = None,
    retries: int | None = None,
    max_runtime: float | None = None,
    return_exceptions: bool = False,
    check: bool | SupportsIndex = False,
    progress: bool = True,
    label: str | None = None,
    chunksize: SupportsIndex | None = None,
    strict: bool | None = None,
    copy: bool = True,
    context: object = None,
    cluster_options: Mapping[str, Any] | None = None,
    **flags: Unpack[RareOptions],
) -> list[Any]:
    """Call `f` on each item in parallel, and return the list of results, in order.

    ::

        fits = parallelz.map(fit, stars)
        fits = parallelz.map(fit, stars, seed=1, cache=True)

    Each call gets workers that have never run a task, unless it is inside `using`. In a script
    on Linux, they are usually forks, and see your program as it is now. Each has its own
    position in open files, and must make its own connections. Other workers get `f` and the
    globals that it reads, and import modules themselves.

    The first error ends the map at once, and names its item. Ctrl-C shows the item that has run
    longest. Either exception has ``results``, a dict of the finished results by the numbers of
    their items. If your exception has that attribute itself, use ``parallelz_results``. In a
    notebook or at a prompt, call `finished_results`.

    Parameters
    ----------
    *sequences
        One for each argument of `f`. Iterators are read to their end first.
    n
        How many workers, but no more than there are items. None or -1: one per core of this
        computer. -2: one less. A batch system needs a number.
    seed
        Gives each item its own random numbers, the same on any number of workers. Needs numpy.
    cache
        True, a directory or a `Cache`: keep each result on disk, so that the map can resume.
    retries
        How often to run a failed task again. None: never, except that a map with `cache`
        repeats an item up to three times if its host or job is lost. 0 forbids that, too.
    max_runtime
        Stop a task that runs for longer than this many seconds. None: never.
    return_exceptions
        Return exceptions in place of results, and go on. A crash then costs one task.
    check
        Compute this many items again in your program, and warn if a result differs; floats by
        more than a relative 1e-6. True: 3. Their side effects happen again.
    progress
        Whether to show a progress bar.
    label
        The name of that bar, and of the tasks in a history.
    chunksize
        Items per task. The items of a chunk wait together if `f` is an ``async def``. A crash
        or Ctrl-C loses the chunks that are running.
    strict
        As in `zip`, for sequences of different lengths. True: raise ValueError. False: end with
        the shortest. None: the same, with a warning if the lengths are known.
    copy
        True: each task gets a fresh copy of its item, and of the data in a `functools.partial`
        or in the object of a method. If that data has over 1 MiB apart from arrays, it is
        copied only if your own code seems to change it; an object in the items always is. False
        says that tasks only read these. Each worker then keeps one copy, and forks need none.
    context
        ``"spawn"``: workers are not forks. ``"fork"``: forks share the program's connections.
    cluster_options
        Arguments for `Cluster`, such as ``{"engines": "slurm"}``. None: those in the variable
        ``PARALLELZ_MAP_OPTIONS``, as JSON, whose ``n`` replaces that of the map.
    **flags
        ``cores``, ``memory``, ``resources``, ``labels``, ``priority``, ``max_running``,
        ``retry_delay`` and ``tags``, as in a `LoadBalancedView`.

    Raises
    ------
    RemoteError
        If `f` raises an exception. The error is also an instance of the original class.
    EngineError
        If a worker dies.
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
    call.check("map")
    check_count = _check_count(check, call)
    items = _read(f, sequences, is_strict=bool(strict))
    if not (count := len(items[0])):
        return []
    placement = Placement(call._replace(sequences=items), count)
    results = MapResults()
    try:
        _run(placement, results)
        if check_count:
            from parallelz.parallel_map.checking import Check  # most maps do not need it

            Check(placement.call, check_count, results.streams, results.cached).run(
                results.values
            )
    except BaseException as error:
        add_results(error, results.finished or dict(enumerate(results.values)))
        raise
    values = results.values
    check_results(f, values)
    if cache:  # its keys hold the function and the items in reference cycles
        gc.collect()
    return values


def _check_count(check: object, call: MapCall) -> int:
    """Return how many items to compute again."""
    if check is None or check is False:
        return 0
    count = CHECKED_COUNT if check is True else integer_of(check)
    if count is None or count < 0:
        kind = TypeError if count is None else ValueError
        raise kind(f"check must be True, False or a number of items, not {brief_repr(check)}")
    check_keywords(call.f, len(call.sequences), {"check": check})
    return count


def _run(placement: Placement, results: MapResults) -> None:
    """Choose one of the two back ends, and import only that one."""
    reason = why_not_bare(placement)
    if not reason and (library := placement.threaded_library):
        reason = f"{library} runs threads"
    if not reason:
        from parallelz.parallel_map.bare.task_data import NeedsCluster
        from parallelz.parallel_map.places import bare_forks

        try:
            bare_forks.run(placement.call, placement.options["n"], results)
        except NeedsCluster as refusal:
            reason = str(refusal)
        else:
            return
    logger.debug(
        "the map of %s runs on a cluster, because %s", name_of(placement.call.f), reason
    )
    from parallelz.parallel_map import on_cluster

    on_cluster.run(placement, results)


def _read(
    f: object, sequences: Sequence[Iterable[object]], *, is_strict: bool
) -> Sequence[Sequence[object]]:
    """Return sequences of equal length. Workers start later, since reading may set globals."""
    watched = [watching_variables(each, f) for each in sequences]
    read = columns(read_strictly(watched) if is_strict else watched)
    return [each if are_in_memory([each]) else list(each) for each in read]
