"""The notes and lines that tell which items of a map have failed, with or without a cluster."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from parallelz.errors import CANCELLED_NOTE, CONTINUING_NOTE, CUT_FILES_NOTE, OTHERS_CONTINUE
from parallelz.protocol.error_info import ErrorInfo
from parallelz.safe_strings import arguments_text, printable

ERROR_LENGTH_MAX = 300  # characters of an error in a table
NUMBERS_SHOWN_MAX = 10

RETURN_EXCEPTIONS_NOTE = "To let a map go on after an error, pass return_exceptions=True."


def numbers_text(numbers: Iterable[range]) -> str:
    """Return ranges of numbers as a short text, such as ``"3, 5 to 9"``."""
    merged: list[range] = []
    for each in numbers:
        if merged and merged[-1].stop == each.start:
            merged[-1] = range(merged[-1].start, each.stop)
        else:
            merged.append(each)
    parts = [
        f"{each[0]} to {each[-1]}" if len(each) > 1 else f"{each[0]}"
        for each in merged[:NUMBERS_SHOWN_MAX]
    ]
    return ", ".join(parts) + ", ..." * (len(merged) > NUMBERS_SHOWN_MAX)


class _Note(str):
    """A note on a map's exception: a string that also remembers which items it is about.

    This way, code that reports the error can find the failed items without parsing the text.
    `items` is None in the note that shows an item's arguments. It is pickled as a plain string.
    """

    items: range | None = None  # that the error concerns; None: it shows their arguments

    def __reduce__(self) -> tuple[object, ...]:
        return str, (str(self),)


def note_on(items: range) -> str:
    """Return an exception note such as "It was item 3 of the map", for the failed `items`."""
    which = f"item{'s' if len(items) > 1 else ''} {numbers_text([items])}"
    note = _Note(f"It was {which} of the map; the first item is number 0.")
    note.items = items
    return note


def item_note(number: int, arguments: str) -> str:
    """Return the exception note "Arguments of item `number`: `arguments`" for a failed map."""
    return _Note(f"Arguments of item {number}: {arguments}")


def add_item_note(error: Exception, sequences: Sequence[Sequence[object]]) -> None:
    """Add a note to a map's `error` that shows the arguments of the item that failed.

    A worker usually supplies that note, but one that has died cannot.
    """
    notes: list[str] = getattr(error, "__notes__", [])
    items = next(filter(None, map(items_in, notes)), range(0))
    if len(items) == 1 and not any(map(is_item_note, notes)):
        arguments = arguments_text([each[items[0]] for each in sequences])
        notes.insert(notes.index(note_on(items)) + 1, item_note(items[0], arguments))


def is_item_note(note: str) -> bool:
    """Return whether an exception note is the one that shows the arguments of a map's item."""
    return isinstance(note, _Note) and note.items is None


def is_advice_on_map(note: object) -> bool:
    """Return whether a note is about the rest of a map, such as its finished results."""
    is_on_results = isinstance(note, str) and re.match(r"\S+ results? had finished\. ", note)
    return bool(is_on_results) or str(note).endswith((RETURN_EXCEPTIONS_NOTE, CUT_FILES_NOTE))


def error_line(
    function: str, items: range | None, error: ErrorInfo, engine_id: int = -1
) -> str:
    """Return a line that says where a function failed and why, while other tasks continue.

    `items` are the indices of the map's items that failed, if it is a map. An `engine_id` of -1
    means that the engine is not known.
    """
    where = "" if engine_id < 0 else f" on engine {engine_id}"
    if items is not None:
        where = f" for item{'s' if len(items) > 1 else ''} {numbers_text([items])}"
        where += f" ({error.arguments})" if error.arguments else ""
    text = ": ".join(filter(None, (error.ename, error.evalue))).partition("\n")[0]
    text = printable(text[:ERROR_LENGTH_MAX]).removesuffix(".")
    return f"{function or 'The call'} failed{where}: {text}. {OTHERS_CONTINUE}"


def items_in(note: str) -> range | None:
    """Return the indices of the failed items that an exception note names, or else None."""
    return note.items if isinstance(note, _Note) else None


def is_raised(error: BaseException) -> bool:
    """Return whether a map has put an exception among its results because its item failed.

    An exception that the function has returned is ordinary data.
    """
    return any(map(items_in, vars(error).get("__notes__", ())))


def note_cancellation(error: BaseException) -> None:
    """Add a note to an exception that says that the tasks of the call were cancelled."""
    notes = [note for note in getattr(error, "__notes__", ()) if note != CONTINUING_NOTE]
    error.__notes__ = [*notes, CANCELLED_NOTE]
