"""Shows errors in IPython with the user's frames, and none of parallelz.

Most errors of parallelz define their own IPython traceback. This module handles remote errors,
errors on threads, and the built-in ones of a call that is wrong, times out or is interrupted.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable
from operator import itemgetter
from types import TracebackType
from typing import Any

from parallelz.display.error_text import error_text
from parallelz.display.explained import WRONG_CALLS, is_explained, shortened
from parallelz.errors import (
    AlreadyDisplayedError,
    CompositeError,
    Failure,
    ParallelzError,
    RemoteError,
    has_our_frames,
    rendered_traceback,
)
from parallelz.ids import ranges_text
from parallelz.ipython_shell import with_names_of_cells

KINDS = (ParallelzError, TimeoutError, KeyboardInterrupt, *WRONG_CALLS)

_CELL_FILE = re.compile(r'File "<ipython-input-[^>]*>"')


def show_users_lines(shell: Any, kind: type[BaseException] | None = None) -> None:  # noqa: ANN401
    """Make IPython leave the frames of parallelz out of the tracebacks of failed calls.

    That holds for `KINDS`, and for one further `kind`. Do nothing if the user has installed a
    custom exception handler.
    """
    if not shell.custom_exceptions or _has_our_handler(shell):
        shell.set_custom_exc(KINDS if kind is None else (*KINDS, kind), _show)


def show_all_lines(shell: Any) -> None:  # noqa: ANN401 - the shell of IPython
    """Restore IPython's full tracebacks, which `show_users_lines` has shortened."""
    if _has_our_handler(shell):
        shell.set_custom_exc((), None)


def _has_our_handler(shell: Any) -> bool:  # noqa: ANN401
    return bool(shell.custom_exceptions[: len(KINDS)] == KINDS)


def _show(
    shell: Any,  # noqa: ANN401
    kind: type[BaseException],
    error: BaseException,
    trace: TracebackType | None,
    tb_offset: int | None = None,
) -> None:
    # For %debug and %tb, because IPython sets these only for errors that it shows itself.
    sys.last_type, sys.last_value, sys.last_traceback = kind, error, trace
    sys.last_exc = error
    if isinstance(error, RemoteError) and not isinstance(error, AlreadyDisplayedError):
        text = with_names_of_cells(error_text(error))
        shell._showtraceback(kind, error, [coloured(text, shell)])
    elif isinstance(error, ParallelzError):
        with shortened(error):
            shell._showtraceback(kind, error, error._render_traceback_())
    elif is_explained(error):
        with shortened(error):
            shell.showtraceback(running_compiled_code=True)
        return  # that has obeyed `%pdb on`
    elif isinstance(error, TimeoutError | KeyboardInterrupt) and has_our_frames(trace):
        shell._showtraceback(kind, error, rendered_traceback(error))
    else:
        # Exactly as IPython calls it, because rich and users replace this method.
        shell.showtraceback(running_compiled_code=True)
        return
    if shell.call_pdb:
        shell.debugger(force=True)


# -- errors of a cell, as they arrive: each distinct one once --------------------------


class FailureReport:
    """Shows the errors of a ``%%px`` cell on stderr as they arrive, each traceback once.

    Many engines often fail at the same line, and their tracebacks would flood the screen. If
    errors from the same lines have different messages, the others are listed below the first.
    So are errors beyond `CompositeError.tb_limit` different tracebacks.
    """

    def __init__(self, shell: object = None) -> None:
        self._shell = shell
        self._shown: set[tuple[str, ...]] = set()  # frames of tracebacks

    def show(self, failures: Iterable[tuple[int, Exception]]) -> None:
        """Write the errors of a cell to stderr, given as pairs of engine id and exception."""
        groups: dict[tuple[str, ...], dict[Failure, list[int]]] = {}
        for engine_id, error in sorted(failures, key=itemgetter(0)):
            name, message, trace, _ = Failure.of(error)
            # Cells have the same name on all engines.
            entry = Failure(name, message, _CELL_FILE.sub('File "<%px>"', trace), None)
            groups.setdefault(entry.frames, {}).setdefault(entry, []).append(engine_id)
        for frames, entries in groups.items():
            for entry, engine_ids in entries.items():
                count = len(engine_ids)
                repeated = f" the same error on {count} engines:" if count > 1 else ""
                heading = f"[error:{ranges_text(engine_ids)}]{repeated}"
                if frames in self._shown or len(self._shown) >= CompositeError.tb_limit:
                    sys.stderr.write(f"{heading} {entry.summary}\n")
                else:
                    self._shown.add(frames)
                    text = entry.traceback.rstrip("\n") or entry.summary
                    sys.stderr.write(f"{heading}\n{coloured(text, self._shell)}\n")
        sys.stderr.flush()


def coloured(text: str, shell: object) -> str:
    """Return the text of a traceback with syntax highlighting, as ANSI escape codes."""
    if getattr(shell, "colors", "nocolor").lower() == "nocolor":
        return text
    from pygments import highlight
    from pygments.formatters import TerminalFormatter
    from pygments.formatters.terminal import TERMINAL_COLORS
    from pygments.lexers import PythonTracebackLexer
    from pygments.token import Generic

    # Notebooks show errors on a red background, on which a red name can hardly be read.
    colours = {**TERMINAL_COLORS, Generic.Error: ("**", "**")}  # bold
    formatter = TerminalFormatter(colorscheme=colours)
    return str(highlight(text, PythonTracebackLexer(), formatter)).rstrip("\n")
