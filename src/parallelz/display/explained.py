"""Recognizes errors that our frames do not explain, and hides those frames while one is shown.

These are wrong calls, which we refuse with a ``raise`` statement, and errors of the user's code
that reach the program as they are, such as on threads. A fault of parallelz keeps its frames.
"""

from __future__ import annotations

import contextlib
import itertools
import re
import traceback
from collections.abc import Iterator
from types import TracebackType

from parallelz.display.item_notes import is_advice_on_map, is_item_note, items_in
from parallelz.errors import PACKAGE_DIR
from parallelz.serialize.modules.files import is_own_file

WRONG_CALLS = (TypeError, ValueError, LookupError, AttributeError)

# A decorator of ours calls a method, and Python refuses the user's arguments.
_PASSES_ON = re.compile(r"\(\*args, \*\*keywords\)$")


def is_explained(error: BaseException) -> bool:
    """Return whether an error has frames of parallelz, but is no fault of theirs."""
    entries = _entries_of(error.__traceback__)
    runs = [[*run] for _, run in itertools.groupby(entries, _is_ours)]
    if not (ours := [run for run in runs if _is_ours(run[0])]):
        return False
    is_of_item = any(map(items_in, _notes_of(error)))
    if not _is_ours(entries[-1]):
        return is_of_item or any(map(_is_users, runs[-1]))  # such as a generator of items
    lines = [frame.line or "" for frame in traceback.extract_tb(ours[-1][0])]
    if type(error) is ValueError and str(error).startswith("zip() argument"):
        return "strict=True" not in lines[-1]  # a map's `zip` is read far from where it is made
    if lines[-1].startswith("raise ") or all(map(_PASSES_ON.search, lines)):
        return is_of_item or isinstance(error, WRONG_CALLS)
    return is_of_item and len(ours) == 1  # a built-in function has no frame


@contextlib.contextmanager
def shortened(error: BaseException) -> Iterator[TracebackType | None]:
    """Hide our frames of an error, and shorten a map's notes to two; yield the traceback.

    Python and IPython then show it in their own way, with its message near the end.
    """
    whole, notes, trace = error.__traceback__, _notes_of(error), None
    for each in reversed(_entries_of(whole)):
        if not _is_ours(each):
            trace = TracebackType(trace, each.tb_frame, each.tb_lasti, each.tb_lineno)
    if notes:
        vars(error)["__notes__"] = _fewer(notes)  # even if it is a frozen dataclass
    try:
        yield error.with_traceback(trace).__traceback__
    finally:
        error.with_traceback(whole)
        if notes:
            vars(error)["__notes__"] = notes


def _entries_of(trace: TracebackType | None) -> list[TracebackType]:
    entries = []
    while trace is not None:
        if trace.tb_frame.f_globals is not vars(contextlib):  # those lie between our own
            entries.append(trace)
        trace = trace.tb_next
    return entries


def _is_ours(entry: TracebackType) -> bool:
    return entry.tb_frame.f_code.co_filename.startswith(PACKAGE_DIR)


def _is_users(entry: TracebackType) -> bool:
    names = entry.tb_frame.f_globals
    return names.get("__name__") == "__main__" or is_own_file(names.get("__file__"))


def _notes_of(error: BaseException) -> list[str]:
    notes = vars(error).get("__notes__")
    return notes if type(notes) is list else []


def _fewer(notes: list[str]) -> list[str]:
    is_named = any(map(is_item_note, notes))
    kept = [k for k in notes if not (is_advice_on_map(k) or (is_named and items_in(k)))]
    advice = " ".join(filter(is_advice_on_map, reversed(notes)))
    return [*kept, advice] if advice else kept
