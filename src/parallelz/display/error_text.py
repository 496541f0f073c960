"""Describes a failed call for terminals and notebooks: each cause once, at the user's lines."""

from __future__ import annotations

import itertools
import re
import traceback
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from parallelz.display.explained import shortened
from parallelz.display.item_notes import (
    is_advice_on_map,
    is_item_note,
    items_in,
    numbers_text,
)
from parallelz.errors import (
    CANCELLED_NOTE,
    CompositeError,
    Failure,
    RemoteError,
    rendered_traceback,
    users_frames,
)
from parallelz.ipython_shell import is_interactive, running_shell
from parallelz.protocol.causes import Cause, cause_of, group_failures
from parallelz.serialize.modules.files import is_own_file
from parallelz.system.imports.installations import SITE_FOLDERS

OTHER_MESSAGES_MAX = 3  # below the traceback of a cause

_FRAME = re.compile(r'(^  File "[^"\n]+", line \d+.*\n(?:(?:    |  \[Previous ).*\n)*)', re.M)
_PACKAGE = re.compile(rf"(?:{'|'.join(SITE_FOLDERS)})[/\\](\w+)")


def error_text(error: RemoteError) -> str:
    """Return the text to show for a task's uncaught error, in place of Python's traceback."""
    behind = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    if behind is not None and behind.__traceback__ is not None:
        with shortened(error):  # an error of this process led to it
            return "\n".join(rendered_traceback(error))
    return remote_traceback(error, users_frames(traceback.extract_tb(error.__traceback__)))


class _FailedCall(NamedTuple):
    function: str
    engine_id: int | None
    items: range | None
    entry: Failure
    notes: list[str]

    def cause(self) -> Cause:
        return cause_of(self.function, self.entry.ename, self.entry.evalue)


def remote_traceback(error: RemoteError, own_frames: Sequence[traceback.FrameSummary]) -> str:
    """Return the text that the user sees for a failed call: local, then remote tracebacks.

    Failures with the same cause share one traceback, so that many equal errors stay readable.
    The cause comes last, because people read from the end.
    """
    is_group = isinstance(error, CompositeError)
    errors = error.failures if isinstance(error, CompositeError) else [error]
    groups = list(group_failures(map(_failure_of, errors), _FailedCall.cause).values())
    parts = []
    if own_frames:
        lines = traceback.format_list(list(own_frames))
        parts.append(f"Traceback (most recent call last):\n{''.join(lines)}".rstrip())
    if is_group:
        parts.append("\n".join([f"CompositeError: {error.evalue}", *error.__notes__]))
    elif advice := [*filter(is_advice_on_map, reversed(error.__notes__))]:
        parts.append("\n".join(advice))
    how = _how_to_show_frames(is_group=is_group)
    parts += ["\n".join(_lines_of(group, how)) for group in groups[: CompositeError.tb_limit]]
    if rest := groups[CompositeError.tb_limit :]:
        parts.append(f"... and {sum(map(len, rest))} more with other causes")
    return "\n\n".join(parts)


def _failure_of(error: Exception) -> _FailedCall:
    notes: list[str] = getattr(error, "__notes__", [])
    items = next(filter(None, map(items_in, notes)), None)
    entry = Failure.of(error)
    text, info = entry.traceback, entry.engine_info or {}
    notes = [k for k in notes if items_in(k) is None and not (text and text.rstrip() in k)]
    engine_id = error.engine_id if isinstance(error, RemoteError) else None
    return _FailedCall(str(info.get("method", "")), engine_id, items, entry, notes)


def _lines_of(group: Sequence[_FailedCall], how_to_show: str) -> Iterator[str]:
    first = group[0]
    yield f"{first.function or 'The call'} failed{_where(group)}:"
    for each in group[: 1 + OTHER_MESSAGES_MAX]:
        yield from filter(is_item_note, each.notes)
    yield _without_libraries(first.entry.traceback, how_to_show).rstrip() or first.entry.summary
    for note in first.notes:
        if not (is_item_note(note) or is_advice_on_map(note) or note == CANCELLED_NOTE):
            yield note
    for other in group[1 : 1 + OTHER_MESSAGES_MAX]:
        if other.entry.evalue != first.entry.evalue:
            yield f"Also{_where([other])}: {other.entry.summary}"
    rest = group[1 + OTHER_MESSAGES_MAX :]
    if any(each.entry.evalue != first.entry.evalue for each in rest):
        yield f"... and {len(rest)} more like these"


def _where(group: Sequence[_FailedCall]) -> str:
    """Return where calls have failed, as a phrase such as `` for items 1, 3 on engine 0``."""
    items = [each.items for each in group if each.items]
    ids = sorted({each.engine_id for each in group if each.engine_id is not None})
    engines = [range(each, each + 1) for each in ids]
    return "".join(
        f" {noun}{'s' if sum(map(len, numbers)) > 1 else ''} {numbers_text(numbers)}"
        for noun, numbers in (("for item", items), ("on engine", engines))
        if numbers
    )


def _how_to_show_frames(*, is_group: bool) -> str:
    if running_shell() is not None and not is_group:  # IPython's %tb shows nothing of a group
        return "%tb"
    if is_interactive():
        return "import sys; sys.last_value.print_traceback()"
    return "catching the error and calling its print_traceback()"


def _without_libraries(text: str, how_to_show: str) -> str:
    """Shorten a traceback: replace consecutive frames in installed packages by one line."""
    parts = []
    pieces = filter(None, _FRAME.split(text))
    for is_library, run in itertools.groupby(pieces, _is_library_frame):
        frames = list(run)
        if is_library and len(frames) > 1:
            packages = dict.fromkeys(_PACKAGE.findall("".join(frames)))
            where = ", ".join(packages) or "libraries"
            frames = [f"  [{len(frames)} frames in {where}; {how_to_show} shows them]\n"]
        parts += frames
    return "".join(parts)


def _is_library_frame(piece: str) -> bool:
    if not _FRAME.fullmatch(piece):
        return False
    file = piece.split('"')[1]
    if file.endswith(".py"):
        return not is_own_file(file)
    return file.endswith((".pyx", ".pxi")) or file.startswith("<frozen ")
