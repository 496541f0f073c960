"""The text that IPython shows for failed calls: each cause once, at the user's own lines."""

from __future__ import annotations

import itertools
import re
import traceback
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from parallelz.client.results.failure_table import items_in, numbers_text
from parallelz.errors import CompositeError, RemoteError
from parallelz.protocol.failure_groups import Cause, cause_of, group_failures
from parallelz.serialize.modules.files import is_own_file

OTHER_MESSAGES_MAX = 3  # below the traceback of a cause

_FRAME = re.compile(r'(^  File "[^"\n]+", line \d+.*\n(?:(?:    |  \[Previous ).*\n)*)', re.M)
_PACKAGE = re.compile(r"(?:site|dist)-packages/(\w+)")


class _Failure(NamedTuple):
    function: str
    engine_id: int | None
    items: range | None
    name: str
    message: str
    traceback: str
    notes: list[str]

    def cause(self) -> Cause:
        return cause_of(self.function, self.name, self.message)

    def summary(self) -> str:
        return f"{self.name}: {self.message}"


def remote_traceback(error: RemoteError, own_frames: Sequence[traceback.FrameSummary]) -> str:
    """Return the lines of the call, followed by those of each cause on the engines."""
    is_group = isinstance(error, CompositeError)
    errors = error.failures if isinstance(error, CompositeError) else [error]
    groups = list(group_failures(map(_failure_of, errors), _Failure.cause).values())
    parts = []
    if own_frames:
        lines = traceback.format_list(list(own_frames))
        parts.append(f"Traceback (most recent call last):\n{''.join(lines)}".rstrip())
    if is_group:
        parts.append("\n".join([f"CompositeError: {error.evalue}", *error.__notes__]))
    parts += ["\n".join(_lines_of(group)) for group in groups[: CompositeError.tb_limit]]
    if rest := groups[CompositeError.tb_limit :]:
        parts.append(f"... and {sum(map(len, rest))} more with other causes")
    return "\n\n".join(parts)


def _failure_of(error: Exception) -> _Failure:
    notes: list[str] = getattr(error, "__notes__", [])
    items = next(filter(None, map(items_in, notes)), None)
    notes = [note for note in notes if items_in(note) is None]
    if not isinstance(error, RemoteError):
        return _Failure("", None, items, type(error).__name__, str(error), "", notes)
    function = str((error.engine_info or {}).get("method", ""))
    text = error.traceback
    notes = [note for note in notes if not (text and text.rstrip() in note)]
    return _Failure(function, error.engine_id, items, error.ename, error.evalue, text, notes)


def _lines_of(group: Sequence[_Failure]) -> Iterator[str]:
    first = group[0]
    yield f"{first.function or 'The call'} failed{_where(group)}:"
    yield _without_libraries(first.traceback).rstrip() or first.summary()
    yield from first.notes
    others = [each for each in group if each.message != first.message]
    for other in others[:OTHER_MESSAGES_MAX]:
        yield f"Also{_where([other])}: {other.summary()}"
    if len(others) > OTHER_MESSAGES_MAX:
        yield f"... and {len(others) - OTHER_MESSAGES_MAX} more like these"


def _where(group: Sequence[_Failure]) -> str:
    """Return a phrase such as `` for items 1, 3 on engine 0``."""
    items = [each.items for each in group if each.items]
    ids = sorted({each.engine_id for each in group if each.engine_id is not None})
    engines = [range(each, each + 1) for each in ids]
    return "".join(
        f" {noun}{'s' if sum(map(len, numbers)) > 1 else ''} {numbers_text(numbers)}"
        for noun, numbers in (("for item", items), ("on engine", engines))
        if numbers
    )


def _without_libraries(text: str) -> str:
    """Replace each run of frames in installed packages by one line."""
    parts = []
    pieces = filter(None, _FRAME.split(text))
    for is_library, run in itertools.groupby(pieces, _is_library_frame):
        frames = list(run)
        if is_library and len(frames) > 1:
            packages = dict.fromkeys(_PACKAGE.findall("".join(frames)))
            where = ", ".join(packages) or "libraries"
            frames = [f"  [{len(frames)} frames in {where}; print_traceback() shows them]\n"]
        parts += frames
    return "".join(parts)


def _is_library_frame(piece: str) -> bool:
    if not _FRAME.fullmatch(piece):
        return False
    file = piece.split('"')[1]
    if file.endswith(".py"):
        return not is_own_file(file)
    return file.endswith((".pyx", ".pxi")) or file.startswith("<frozen ")
