"""Shows each distinct error of engines once, with the engines that raised it."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable
from operator import itemgetter

from parallelz.client.magics.cell_output import ranges_text
from parallelz.errors import CompositeError, RemoteError

_CELL_FILE = re.compile(r'File "<ipython-input-[^>]*>"')


class FailureReport:
    """Writes errors to stderr, and remembers which tracebacks it has shown.

    If errors from the same lines have different messages, the others are listed below the
    first. So are errors beyond `CompositeError.tb_limit` different tracebacks.
    """

    def __init__(self, *, has_colours: bool) -> None:
        self._has_colours = has_colours
        self._shown: set[tuple[str, ...]] = set()  # frames of tracebacks

    def show(self, failures: Iterable[tuple[int, Exception]]) -> None:
        """Show errors, each given with the id of its engine."""
        groups: dict[tuple[str, ...], dict[str, list[int]]] = {}
        summaries: dict[str, str] = {}
        for engine_id, error in sorted(failures, key=itemgetter(0)):
            text = _text_of(error)
            summaries[text] = _summary_of(error)
            frames = tuple(line for line in text.splitlines() if line.startswith("  "))
            groups.setdefault(frames, {}).setdefault(text, []).append(engine_id)
        for frames, texts in groups.items():
            for text, engine_ids in texts.items():
                count = len(engine_ids)
                repeated = f" the same error on {count} engines:" if count > 1 else ""
                heading = f"[error:{ranges_text(engine_ids)}]{repeated}"
                if frames in self._shown or len(self._shown) >= CompositeError.tb_limit:
                    sys.stderr.write(f"{heading} {summaries[text]}\n")
                else:
                    self._shown.add(frames)
                    shown = coloured(text) if self._has_colours else text
                    sys.stderr.write(f"{heading}\n{shown}\n")
        sys.stderr.flush()


def coloured(text: str) -> str:
    """Return a traceback with the escape codes of terminals and notebooks."""
    from pygments import highlight
    from pygments.formatters import TerminalFormatter
    from pygments.formatters.terminal import TERMINAL_COLORS
    from pygments.lexers import PythonTracebackLexer
    from pygments.token import Generic

    # Notebooks show errors on a red background, on which a red name can hardly be read.
    colours = {**TERMINAL_COLORS, Generic.Error: ("**", "**")}  # bold
    formatter = TerminalFormatter(colorscheme=colours)
    return str(highlight(text, PythonTracebackLexer(), formatter)).rstrip("\n")


def _text_of(error: Exception) -> str:
    """Return the engine's traceback. Cells have the same name on all engines."""
    if isinstance(error, RemoteError) and error.traceback:
        return _CELL_FILE.sub('File "<%px>"', error.traceback).rstrip("\n")
    return _summary_of(error)


def _summary_of(error: Exception) -> str:
    if isinstance(error, RemoteError):
        return f"{error.ename}: {error.evalue}"
    return f"{type(error).__name__}: {error}"
