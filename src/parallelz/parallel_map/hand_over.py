"""Hands the results of an `imap` on processes to the user's loop, whatever the back end."""

from __future__ import annotations

import io
from collections.abc import Callable, Generator, Iterable, Iterator

from parallelz.errors import is_parallelz_error
from parallelz.items.arguments import length_of
from parallelz.parallel_map.destination import Destination
from parallelz.pitfalls.linter import check_results
from parallelz.serialize.by_value.walk import used_by, walk
from parallelz.serialize.lazy_input.passive import are_in_memory
from parallelz.serialize.reducers.arrays import array_type, has_bare_array
from parallelz.serialize.writable_arrays import with_writable_arrays
from parallelz.system.output.warn_user import warn_user
from parallelz.system.unsharing.files import OpenFiles
from parallelz.warning_categories import CorrectnessWarning

__tracebackhide__ = is_parallelz_error

Batch = list[object]


def hand_over(
    destination: Destination,
    batches: Iterable[Batch],
    is_exhausted: Callable[[], bool],
    files: OpenFiles | None,
) -> Generator[Batch, None, Batch]:
    """Yield an empty batch, and then the results; return the last one if it was held back.

    ``zip`` never asks beyond the last result of an input with a length, so the caller must end
    the workers before it yields that. `files` are those that the program shares with forks.
    """
    call, count, has_values, last = destination.call, 0, False, []
    yield from _beside_files([], files, may_write=False)
    may_write = files is not None and _holds_text_file(call.f)
    for batch in batches:
        has_values = has_values or any(each is not None for each in batch)
        count += len(batch)
        if call.chunksize is None:
            with_writable_arrays(batch)
        elif array_type() and has_bare_array(batch, is_writable=False):
            batch[:] = map(with_writable_arrays, batch)  # even if a chunk has one array twice
        final = [batch.pop()] if count == destination.known_count else []
        yield from _beside_files(batch, files, may_write=may_write)
        if final and is_exhausted():
            last = final
        elif final:
            yield from _beside_files(final, files, may_write=False)
    if _has_lost_items(destination, count):
        warn_user(
            "the input of this imap has changed its length, but with copy=False, the"
            " tasks have got the items that it had at the call. Pass iter(items)",
            CorrectnessWarning,
        )
    if not has_values:
        destination.shared_state.check_filled()
        check_results(call.f, [])
    return last


def hand_over_last(destination: Destination, last: Batch) -> Generator[Batch, None, bool]:
    """Yield what `hand_over` has held back, if anything; return whether the map may go on.

    It may if the loop gets this batch, and the input has not changed its length before.
    """
    if not last:
        return False
    is_whole = not _has_lost_items(destination, destination.known_count)
    yield last
    return is_whole


def _has_lost_items(destination: Destination, count: int | None) -> bool:
    """Return whether a map without copies has given `count` results, but its input differs."""
    call = destination.call
    if call.copy or not are_in_memory(call.sequences):
        return False
    return min(length_of(each) or 0 for each in call.sequences) != count


def _holds_text_file(function: object) -> bool:
    """Return whether a variable of a function is an open file, such as a log of rare events."""
    kinds = walk(function, lambda data: [type(data)], inside=used_by)
    return any(each is io.TextIOWrapper for each in kinds)


def _beside_files(batch: Batch, files: OpenFiles | None, *, may_write: bool) -> Iterator[Batch]:
    """Yield results, without blaming tasks for what the loop does to the program's files."""
    if files is None:
        yield batch
        return
    for text in files.warnings():
        warn_user(text, CorrectnessWarning)
    try:
        # A full buffer may end within a line, and the line of a task must not land there.
        if len(batch) > 1 and (may_write or files.are_written_by_tasks):
            batch.reverse()
            while batch:
                yield [batch.pop()]
                files.resume()
        else:
            yield batch
    except GeneratorExit:
        files.lost_writes.is_loop_left = True
        raise
    finally:
        files.resume()
