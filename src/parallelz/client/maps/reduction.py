"""Combines many items into one, on the engines while there are many."""

from __future__ import annotations

import functools
import itertools
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence, Sized

from parallelz.client.results.async_result import AsyncResult, ResultValue
from parallelz.client.results.map_results import ItemOf, as_arguments, has_results
from parallelz.serialize.lazy_input.passive import is_passive
from parallelz.serialize.lazy_input.undo_log import list_as_read
from parallelz.serialize.writable_arrays import with_writable_arrays

# Partial results to combine here; more are combined on the engines first.
REDUCED_LOCALLY_MAX = 3
FAN_IN = 4  # results that one task combines; each of them is held until that task has ended
FAN_IN_MAX = 32  # the same for results that exist already
WINDOW_BYTES = 32 * 1024**2  # of an iterator's items that are read before they are combined


Submit = Callable[[tuple[object, ...]], AsyncResult]
Runs = Sequence[tuple[object, Sequence[object]]]
"""Arguments for `functools.reduce`, one call per group of neighbouring items."""


def reduced[T](
    f: Callable[[T, T], T],
    sequence: Iterable[T],
    initial: Sequence[T],
    engine_count: int,
    call_each: Callable[[Runs], list[ResultValue]] | None,
    submit: Submit,
) -> Callable[[], ResultValue]:
    """Start `functools.reduce` for an associative `f`; return a function that finishes it.

    That function does not hold `sequence`, whose parts can thus be freed while it waits.

    Parameters
    ----------
    initial
        The first value, if there is one.
    call_each
        Reduces several groups on the engines, and returns the results. None: the function
        returns an AsyncResult.
    submit
        Submits the reduction of one group, whose items may be unfinished results.
    """
    if not callable(f):
        raise TypeError(f"f must be callable, not {type(f)}")
    if len(initial) > 1:
        raise TypeError(f"reduce takes at most one initial value, not {len(initial)}")
    here: list[ResultValue] = [*initial]  # at most one value, which precedes all of `later`
    later: list[ResultValue] = []
    for window in _windows(sequence, engine_count):
        if has_results(window):
            is_few = len(window) <= REDUCED_LOCALLY_MAX
            later += window if is_few else _tree(f, window, engine_count, submit)
        elif later or call_each is None:
            later += _combined(f, window, engine_count, lambda runs: [*map(submit, runs)])
        else:
            here = [functools.reduce(f, _combined(f, window, engine_count, call_each), *here)]
        later = _narrowed(f, later, submit, FAN_IN)
        del window  # before the next one is read
    if not here and not later:
        raise TypeError("reduce() of an empty sequence needs an initial value")
    if here and call_each is not None:  # `f` may change the initial value in place
        last = _narrowed(f, later, submit, REDUCED_LOCALLY_MAX)
        values = (
            each.get() if isinstance(each, AsyncResult | ItemOf) else each for each in last
        )
        return lambda: functools.reduce(f, values, *here)
    total = submit((f, _narrowed(f, here + later, submit, FAN_IN)))
    return lambda: with_writable_arrays(total.get_or_cancel()) if call_each else total


def _windows(sequence: Iterable[object], engine_count: int) -> Iterator[list[ResultValue]]:
    """Yield the input of a reduction in parts, so that an iterator need not fit in memory.

    An input with a length is one part. From an iterator, a part has about `WINDOW_BYTES` of
    data, or a few results of tasks, but at least two items per engine if that many are left.
    """
    if isinstance(sequence, Sized):
        yield from filter(None, [list_as_read(*as_arguments([sequence]))])
        return
    items = iter(as_arguments([sequence])[0])
    read = list if is_passive(items) else list_as_read
    for first in items:
        count = FAN_IN if has_results([first]) else WINDOW_BYTES // _bytes_of(first)
        count = max(count, 2 * engine_count)
        yield read(itertools.chain([first], itertools.islice(items, count - 1)))


def _bytes_of(item: object) -> int:
    """Estimate the bytes of an item, including the direct members of a list, tuple or dict."""
    inside = (
        item.values() if type(item) is dict else item if type(item) in (list, tuple) else ()
    )
    sizes = ((getattr(each, "nbytes", 0), sys.getsizeof(each, 1)) for each in (item, *inside))  # type: ignore[misc]
    return sum(max(nbytes, own) if type(nbytes) is int else own for nbytes, own in sizes)


def _tree(
    f: object, items: list[ResultValue], engine_count: int, submit: Submit
) -> list[ResultValue]:
    """Submit reductions, and return one result for each series of items on the same host.

    The items may be results that lie on the engines' hosts. Combining adjacent ones there first
    avoids transfers between hosts.
    """
    share = min(max(3 * len(items) // (2 * engine_count), FAN_IN), FAN_IN_MAX)
    partials: list[ResultValue] = []
    for host, series in itertools.groupby(items, _host_of):
        partials += _narrowed(f, [*series], submit, 1, share if host else FAN_IN)
    return partials


def _host_of(item: object) -> object:
    return item.host if isinstance(item, AsyncResult) else None


def _narrowed(
    f: object, items: list[ResultValue], submit: Submit, count_max: int, size: int = FAN_IN
) -> list[ResultValue]:
    """Submit reductions of `size` neighbours at a time, until `count_max` items are left.

    In this tree, neither the client nor a single task has to receive all partial results.
    """
    while len(items) > count_max:
        groups = (items[start : start + size] for start in range(0, len(items), size))
        items = [submit((f, group)) if len(group) > 1 else group[0] for group in groups]
    return items


def _combined[T](
    f: Callable[[T, T], T],
    items: list[T],
    engine_count: int,
    reduce_each: Callable[[Runs], list[ResultValue]],
) -> list[T]:
    """Reduce groups of adjacent items with `f` on the engines, until only a few are left.

    The groups are adjacent because `f` must be associative, but need not be commutative.
    """
    while len(items) > REDUCED_LOCALLY_MAX:
        count = max(1, min(engine_count, len(items) // 2))
        size = -(-len(items) // count)
        items = reduce_each(
            [(f, items[start : start + size]) for start in range(0, len(items), size)]
        )
    return items
