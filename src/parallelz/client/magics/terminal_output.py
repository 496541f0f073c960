"""Shows in a terminal what engines print while they run a cell."""

from __future__ import annotations

import time
from collections.abc import Sequence
from itertools import chain

from parallelz.client.magics.held_text import HeldText, ranges_text
from parallelz.client.results.output.headings import KINDS, HeadedWriter
from parallelz.client.results.output.live_lines import live_lines
from parallelz.client.results.output.reader import OutputReader
from parallelz.client.results.progress.bars import bar_text


class TerminalOutput:
    """Writes new output below headings, and progress bars below all of it.

    Parameters
    ----------
    readers
        The readers of the tasks whose output to show. May be empty.
    count
        The number of tasks.
    bar_after_s
        When a progress bar of the engines appears. Negative: never.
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
        self._writer = HeadedWriter(has_headings=has_headings)
        self._held = {kind: HeldText(len(readers)) for kind in KINDS}
        self._engine_ids = [-1] * len(readers)
        self._bar_after_s = bar_after_s
        self._started_s = time.monotonic()
        self._changing: list[list[str]] = [[] for _ in readers]
        self._lines = live_lines()

    def update(self, ended_count: int, *, is_last: bool = False) -> None:
        """Show what is new.

        Parameters
        ----------
        ended_count
            How many tasks have ended.
        is_last
            Whether something else will be written next, so that nothing may be held back.
        """
        now_s = time.monotonic()
        displays = []
        for number, reader in enumerate(self._readers):
            new = reader.read()
            if new is not None:
                self._engine_ids[number] = new.engine_id
                displays += [
                    (new.engine_id, (number, place), display) for place, display in new.displays
                ]
                self._changing[number] = self._writer.changing_lines(
                    new.engine_id, new.changing
                )
                for kind, text in zip(KINDS, new.texts, strict=True):
                    self._held[kind].add(number, text, now_s)
        parts = [
            (kind, numbers, text)
            for kind, held in self._held.items()
            for numbers, text in held.take(now_s, is_last=is_last or bool(displays))
        ]
        if self._lines is not None and (parts or displays):
            self._lines.clear()
        for kind, numbers, text in parts:
            engines = ranges_text(self._engine_ids[number] for number in numbers)
            self._writer.write(kind, engines, text)
        for engine_id, place, display in displays:
            self._writer.display(engine_id, place, display)
        if self._lines is not None and self._writer.is_at_line_start:
            self._lines.show([*chain(*self._changing), *self._progress(ended_count, now_s)])

    def _progress(self, ended_count: int, now_s: float) -> list[str]:
        elapsed_s = now_s - self._started_s
        if ended_count == self._count or not 0 <= self._bar_after_s <= elapsed_s:
            return []
        return [bar_text(ended_count, self._count, "engine", "%px", elapsed_s)]

    def end(self) -> None:
        """Remove the progress bars, and end unfinished lines."""
        if self._lines is not None:
            self._lines.clear()
        self._writer.end_lines()
