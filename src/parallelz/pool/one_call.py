"""`parallelz.map`: one map on new workers, which end with it."""

from __future__ import annotations

import difflib
import gc
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from typing import Any, Literal, SupportsIndex, TypeVar, overload

from parallelz.client.initializers import add_step
from parallelz.client.maps.arguments import (
    check_keywords,
    check_lengths,
    read_strictly,
)
from parallelz.client.maps.partition import check_chunksize, check_sequences, columns
from parallelz.client.maps.seeds import streams_of
from parallelz.client.results.failure_table import add_item_note
from parallelz.client.results.outcomes import is_parallelz_error
from parallelz.client.views.balanced import LoadBalancedView
from parallelz.client.views.flags import flags_of, options_of
from parallelz.client.wire.outgoing.slicing import are_in_memory
from parallelz.cluster import Cluster
from parallelz.errors import ParallelzError
from parallelz.options.values import integer_of
from parallelz.pitfalls.linter import check_open_files, check_results, watching_variables
from parallelz.pool.cluster_pool import Pool, finish_workers
from parallelz.pool.forks import Forks, may_fork
from parallelz.protocol.safe_strings import brief_repr
from parallelz.serialize.by_value.inherited import Heritage
from parallelz.serialize.functions.definitions import named_definition
from parallelz.serialize.functions.whole_script import for_map
from parallelz.serialize.payload import PLAIN
from parallelz.system.machine.cores import cores
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import CorrectnessWarning

__tracebackhide__ = is_parallelz_error

R = TypeVar("R")

_NOT_FOR_ONE_CALL = {"after", "block", "bound", "follow", "keep", "timeout", "track"}

_ADVICE = {  # on keywords of views and of other libraries
    **dict.fromkeys(("n_jobs", "max_workers", "processes", "workers"), "Did you mean n?"),
    **dict.fromkeys(("verbose", "progress_bar"), "Did you mean progress?"),
    "batch_size": "Did you mean chunksize?",
    "timeout": "To limit the time of each item, pass max_runtime.",
    "initializer": "To load something once in each worker, use functools.cache, or a Pool.",
    "fail_fast": "The first error always ends this map.",
    **{
        name: f'Use cluster_options={{"{name}": ...}}.'
        for name in ("memory_limit", "threads", "gpus_per_engine")
    },
    **dict.fromkeys(("engines", "host"), 'Use cluster_options={"engines": ..., "host": ...}.'),
}


@overload
def map(
    f: Callable[..., Coroutine[Any, Any, R]],
    /,
    *sequences: Iterable[object],
    n: SupportsIndex | None = None,
    progress: bool = True,
    return_exceptions: Literal[False] = False,
    **options: object,
) -> list[R]: ...
@overload
def map(
    f: Callable[..., R],
    /,
    *sequences: Iterable[object],
    n: SupportsIndex | None = None,
    progress: bool = True,
    return_exceptions: Literal[False] = False,
    **options: object,
) -> list[R]: ...
@overload
def map(
    f: Callable[..., object],
    /,
    *sequences: Iterable[object],
    n: SupportsIndex | None = None,
    progress: bool = True,
    return_exceptions: bool,
    **options: object,
) -> list[Any]: ...


def map(  # type: ignore[misc]
    f: Callable[..., object],
    /,
    *sequences: Iterable[object],
    n: SupportsIndex | None = None,
    progress: bool = True,
    return_exceptions: bool = False,
    chunksize: SupportsIndex | None = None,
    strict: bool | None = None,
    context: object = None,
    cluster_options: Mapping[str, Any] | None = None,
    **flags: Any,
) -> list[Any]:
    """Call `f` on each item in parallel, and return the list of results, in order.

    ::

        fits = parallelz.map(fit, stars)
        fits = parallelz.map(fit, stars, seed=1, cache=True)

    Each call starts new workers and ends them. For many short maps in a loop, keep a `Pool`
    instead. The first error ends the map at once, and names its item. Ctrl-C cancels it.

    In a script on Linux, workers are usually forks, and see your program as it is now. Each has
    its own position in open files, and must make its own connections. Other workers get `f` and
    the globals that it reads, and import modules themselves.

    Parameters
    ----------
    *sequences
        One for each argument of `f`. Iterators are read to their end first.
    n
        How many workers to start. None: one per core, but no more than there are items.
    progress
        Whether to show a progress bar.
    return_exceptions
        Return exceptions in place of results, and go on. A crash then costs one item.
    chunksize
        Items per task. The items of a chunk wait together if `f` is an ``async def``.
    strict
        As in `zip`, for sequences of different lengths. True: raise ValueError. False: end with
        the shortest. None: the same, with a warning if the lengths are known.
    context
        ``"spawn"``: workers are no forks. ``"fork"``: forks share the program's connections.
    cluster_options
        As in `Pool`. With ``cluster_options={"engines": "slurm"}``, the workers run in a job.
    **flags
        Options of a `LoadBalancedView`. ``seed=1`` gives each item its own random numbers, the
        same on any number of workers. ``cache=True`` keeps each result on disk, so an
        interrupted map resumes. Others are ``retries``, ``max_runtime`` and ``memory``.

    Raises
    ------
    RemoteError
        If `f` raises an exception. The error is also an instance of the original class.
    EngineError
        If a worker dies.
    """
    _check(f, sequences, n, chunksize, flags)
    check_lengths(sequences, strict=strict)
    check_keywords(
        f, len(sequences), {**flags, "n": n, "chunksize": chunksize, "strict": strict}
    )
    items = _read(f, sequences, is_strict=bool(strict))
    if not (count := len(items[0])):
        return []
    options = cluster_options or {}
    if _is_local(options):
        n = min(int(n or options.get("n") or cores()), count)
        options = {**options, "n": n}
    with _OneCallPool(n, context, options, roots=[f, *items]) as pool:
        try:
            result = pool.view.with_flags(**flags).map_async(
                for_map(f, pool.heritage, is_cached=bool(flags.get("cache"))),
                *items,
                chunksize=chunksize,
                return_exceptions=return_exceptions,
            )
            values: Any = result._get_as_loop(has_bar=progress)
        except ParallelzError as error:
            add_item_note(error, items)  # a worker that has died cannot describe its item
            raise
        pool.finish()
    check_results(f, values)
    if flags.get("cache"):  # its keys hold the function and the items in reference cycles
        del result
        gc.collect()
    return list(values)


class _OneCallPool(Pool):
    """A pool whose workers capture their output, and give tasks writable arrays.

    Parameters
    ----------
    roots
        The function and the sequences of the map.
    """

    def __init__(
        self,
        n: SupportsIndex | None,
        context: object,
        options: Mapping[str, Any],
        roots: Sequence[object],
    ) -> None:
        self._roots = roots
        self._forks: Forks | None = None
        super().__init__(n, context=context, cluster_options=options)
        self.heritage = self._connection.definitions.heritage
        self._connection.linter.is_for_one_call = True
        step = named_definition("parallelz.serialize.writable_arrays", "want_for_all_calls")
        add_step(self._connection, step, (PLAIN, (), {}), [])

    def _prepare_workers(
        self, cluster: Cluster, context: object, initializer: object
    ) -> Heritage | None:
        if not may_fork(cluster, context, is_expected=False):
            check_open_files(self._roots[0], None)
            return None
        self._forks = forks = Forks(cluster, self._roots, is_for_one_call=True, context=context)
        assert forks.resources is not None
        check_open_files(self._roots[0], forks.resources)
        return forks.heritage

    def finish(self) -> None:
        """Let the workers flush their files, and issue their last warnings in this thread."""
        finish_workers(self._jobs, is_of_map=True)
        self._connection.pump.warn()

    def __exit__(self, *details: Any) -> None:  # noqa: ANN401 - of an exception
        super().__exit__(*details)
        if self._forks is not None and (resources := self._forks.resources) is not None:
            self._forks.resources = None  # so that the program's files close when it drops them
            for text in resources.files.warnings():
                warn_user(text, CorrectnessWarning)


def _check(
    f: object,
    sequences: Sequence[object],
    n: SupportsIndex | None,
    chunksize: SupportsIndex | None,
    flags: Mapping[str, object],
) -> None:
    """Raise an error for bad arguments, before any process starts."""
    if not callable(f):
        raise TypeError(
            f"the first argument of map must be a function, not {brief_repr(f)}, as in"
            " parallelz.map(function, items)"
        )
    if not sequences:
        raise TypeError("map needs at least one sequence, as in parallelz.map(function, items)")
    check_sequences("map", sequences)
    if n is not None and (integer_of(n) or 0) < 1:
        kind = TypeError if integer_of(n) is None else ValueError
        raise kind(f"n must be an int, 1 or more, or None for all cores, not {brief_repr(n)}")
    if chunksize is not None:
        check_chunksize(chunksize)
    known = [name for name in flags_of(LoadBalancedView) if name not in _NOT_FOR_ONE_CALL]
    for name in flags:
        if name not in known:
            raise _unknown_keyword(name, known)
    for name, option in options_of(LoadBalancedView).items():
        if name in flags:
            option.check(flags[name])
    streams_of(flags.get("seed"))
    if "cache" in flags:
        from parallelz.client.cache.calls import cache_of

        cache_of(flags["cache"])


def _unknown_keyword(name: str, flags: Sequence[str]) -> TypeError:
    own = ("chunksize", "cluster_options", "progress", "return_exceptions", "strict")
    close = difflib.get_close_matches(name, [*own, *flags], 1)
    sentences = (
        f"map() got an unexpected keyword argument {name!r}.",
        _ADVICE.get(name, f"Did you mean {close[0]}?" if close else ""),
        f"If it is for your function, pass functools.partial(f, {name}=...)",
    )
    return TypeError(" ".join(filter(None, sentences)))


def _read(
    f: object, sequences: Sequence[Iterable[object]], *, is_strict: bool
) -> Sequence[Sequence[object]]:
    """Return sequences of equal length. Workers start later, since reading may set globals."""
    watched = [watching_variables(each, f) for each in sequences]
    read = columns(read_strictly(watched) if is_strict else watched)
    return [each if are_in_memory([each]) else list(each) for each in read]


def _is_local(options: Mapping[str, Any]) -> bool:
    """Return whether the workers run on this computer, as far as the options say."""
    is_elsewhere = any(
        options.get(name) for name in ("host", "profile", "profile_dir", "n_max")
    )
    return not is_elsewhere and options.get("engines") in (None, "local")
