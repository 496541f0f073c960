"""Shows in a notebook what engines print while they run a cell."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Any

from IPython.display import display

from parallelz.client.magics.held_text import grouped, ranges_text
from parallelz.client.results.output.headings import KINDS, HeadedWriter
from parallelz.client.results.output.reader import OutputReader

UPDATE_PERIOD_S = 0.2
LIVE_LENGTH_MAX = 50_000
"""How many characters of all engines are shown while they run. The end shows everything."""


class NotebookOutput:
    """Keeps the output of each engine together, in one display that changes.

    The parameters and methods are those of `TerminalOutput`.
    """

    def __init__(
        self,
        readers: Sequence[OutputReader],
        count: int,
        *,
        has_headings: bool,
        bar_after_s: float,
    ) -> None:
        self._readers = readers
        self._count = count
        self._has_headings = has_headings
        self._writer = HeadedWriter(has_headings=has_headings)
        self._texts = {kind: [""] * len(readers) for kind in KINDS}
        self._changing = [("", "")] * len(readers)
        self._engine_ids = [-1] * len(readers)
        self._bar_after_s = bar_after_s
        self._started_s = time.monotonic()
        self._updated_s = 0.0
        self._shown = ""
        self._handle: Any = None  # of IPython's display

    def update(self, ended_count: int, *, is_last: bool = False) -> None:
        """Show what is new; see `TerminalOutput.update`."""
        displays = []
        for number, reader in enumerate(self._readers):
            new = reader.read()
            if new is not None:
                self._engine_ids[number] = new.engine_id
                self._changing[number] = new.changing
                displays += [
                    (new.engine_id, (number, place), display) for place, display in new.displays
                ]
                for kind, text in zip(KINDS, new.texts, strict=True):
                    self._texts[kind][number] += text
        now_s = time.monotonic()
        if is_last or displays or now_s - self._updated_s >= UPDATE_PERIOD_S:
            self._updated_s = now_s
            self._show(self._text(is_last=is_last) + self._progress_text(ended_count, now_s))
        for engine_id, place, shown in displays:
            self._writer.display(engine_id, place, shown)

    def end(self) -> None:
        """Show all of the output, without the progress."""
        self._show(self._text(is_last=True))

    def _text(self, *, is_last: bool) -> str:
        sections = []
        length_max = None if is_last else LIVE_LENGTH_MAX // max(len(self._readers), 1)
        for stream, (kind, texts) in enumerate(self._texts.items()):
            shown = [
                _end_of(text, length_max) + changing[stream]
                for text, changing in zip(texts, self._changing, strict=True)
            ]
            for numbers, text in grouped(shown):
                engines = ranges_text(self._engine_ids[number] for number in numbers)
                heading = f"[{kind}:{engines}]\n" if self._has_headings else ""
                sections.append(heading + text + ("" if text.endswith("\n") else "\n"))
        return "".join(sections)

    def _progress_text(self, ended_count: int, now_s: float) -> str:
        elapsed_s = now_s - self._started_s
        if ended_count == self._count or not 0 <= self._bar_after_s <= elapsed_s:
            return ""
        return f"{ended_count} of {self._count} engines have finished, {elapsed_s:.0f} s\n"

    def _show(self, text: str) -> None:
        if text == self._shown:
            return
        self._shown = text
        # Nothing, and not an empty text, which would stay in the notebook as an empty line.
        bundle = {"text/plain": text.removesuffix("\n")} if text else {}
        if self._handle is None:
            self._handle = display(bundle, raw=True, display_id=True)  # type: ignore[no-untyped-call]
        else:
            self._handle.update(bundle, raw=True)


def _end_of(text: str, length_max: int | None) -> str:
    """Return the last lines of a string that is too long."""
    if length_max is None or len(text) <= length_max:
        return text
    end = text[-length_max:]
    return "...\n" + (end.partition("\n")[2] or end)
