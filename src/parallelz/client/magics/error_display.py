"""Shows errors in IPython with the user's frames, and none of parallelz.

Most errors of parallelz define their own IPython traceback. This module handles remote errors,
and the built-in ones that a call raises when it times out or is interrupted.
"""

from __future__ import annotations

import itertools
import re
import traceback
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple

import IPython

from parallelz.client.magics.failure_report import coloured
from parallelz.client.results.failure_table import items_in, numbers_text
from parallelz.errors import (
    PACKAGE_DIR,
    AlreadyDisplayedError,
    CompositeError,
    RemoteError,
    has_our_frames,
    rendered_traceback,
)
from parallelz.ipython_shell import with_names_of_cells
from parallelz.protocol.states import Cause, cause_of, group_failures
from parallelz.serialize.modules.files import is_own_file

KINDS = (RemoteError, TimeoutError, KeyboardInterrupt)
OTHER_MESSAGES_MAX = 3  # below the traceback of a cause

_FRAME = re.compile(r'(^  File "[^"\n]+", line \d+.*\n(?:(?:    |  \[Previous ).*\n)*)', re.M)
_PACKAGE = re.compile(r"(?:site|dist)-packages/(\w+)")


def show_users_lines(shell: Any) -> None:  # noqa: ANN401 - the shell of IPython
    """Change how a shell shows errors of these kinds, unless its user has done so."""
    if not shell.custom_exceptions:
        shell.set_custom_exc(KINDS, _show)


def _show(
    shell: Any,  # noqa: ANN401
    kind: type[BaseException],
    error: BaseException,
    trace: TracebackType | None,
    tb_offset: int | None = None,
) -> None:
    if isinstance(error, RemoteError) and not isinstance(error, AlreadyDisplayedError):
        text = with_names_of_cells(_text_of(error))
        has_colours = shell.colors.lower() != "nocolor"
        shell._showtraceback(kind, error, [coloured(text) if has_colours else text])
    elif hasattr(error, "_render_traceback_"):
        shell._showtraceback(kind, error, error._render_traceback_())
    elif has_our_frames(trace):
        shell._showtraceback(kind, error, rendered_traceback(error))
    else:
        shell.showtraceback((kind, error, trace), tb_offset=tb_offset)


def _text_of(error: RemoteError) -> str:
    behind = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    if behind is not None and behind.__traceback__ is not None:
        return "\n".join(rendered_traceback(error))  # an error of this process led to it
    skipped = (PACKAGE_DIR, str(Path(IPython.__file__).parent))
    frames = traceback.extract_tb(error.__traceback__)
    return remote_traceback(error, [f for f in frames if not f.filename.startswith(skipped)])


# -- failed calls: each cause once, at the user's own lines ----------------------------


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
