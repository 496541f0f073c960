"""Shows what engines print while they run a cell, with identical lines only once."""

from __future__ import annotations

import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain
from typing import Any

from parallelz.client.results.output.reader import OutputReader
from parallelz.display.display_data import KINDS
from parallelz.display.live_lines import NotebookLines, live_lines
from parallelz.display.task_outputs import HeadedWriter, is_one_line
from parallelz.ids import ranges_text

HOLD_S = 0.2
"""How long the output of an engine waits for the same output of the others."""
UPDATE_PERIOD_S = 0.2
LIVE_LENGTH_MAX = 50_000
"""How many characters of all engines are shown while they run. The end shows everything."""

_Display = tuple[int, object, Mapping[str, Any]]  # see `HeadedWriter.display`


class HeldText:
    """Buffers what several tasks write to stdout or stderr, to show equal text only once."""

    def __init__(self, count: int) -> None:
        self.texts = [""] * count
        self._since_s: float | None = None  # None: there is no text

    def add(self, number: int, text: str, now_s: float) -> None:
        """Buffer `text`, which the task with the index `number` has printed at `now_s`."""
        if text:
            self.texts[number] += text
            if self._since_s is None:
                self._since_s = now_s

    def take(self, now_s: float, *, is_last: bool) -> list[tuple[list[int], str]]:
        """Remove and return the buffered output that is due to be shown at the time `now_s`.

        Each entry is a pair of the indices of some tasks and the text that they all wrote.
        Lines that every task has written are due at once. Other text waits for `HOLD_S`, in
        case the remaining tasks print the same. With `is_last`, all text is due.
        """
        if self._since_s is None:
            return []
        if is_last:
            parts, self.texts = self.texts, [""] * len(self.texts)
        elif common := _common_lines(self.texts):
            parts = [common] * len(self.texts)
            self.texts = [text[len(common) :] for text in self.texts]
        elif now_s - self._since_s >= HOLD_S:
            # An unfinished line may be finished soon. If it is not, it is shown the next time.
            ends = [text.rfind("\n") + 1 or len(text) for text in self.texts]
            parts = [text[:end] for text, end in zip(self.texts, ends, strict=True)]
            self.texts = [text[end:] for text, end in zip(self.texts, ends, strict=True)]
        else:
            return []
        self._since_s = now_s if any(self.texts) else None
        return grouped(parts)


def _common_lines(texts: Sequence[str]) -> str:
    """Return the complete lines with which all `texts` begin, or "" if the texts diverge."""
    longest, shortest = max(texts, key=len), min(texts, key=len)
    if not all(map(longest.startswith, texts)):
        return ""
    return shortest[: shortest.rfind("\n") + 1]


def grouped(texts: Iterable[str]) -> list[tuple[list[int], str]]:
    """Return each distinct nonempty text once, with the indices at which it occurs.

    For example, ``["a", "b", "a"]`` gives ``[([0, 2], "a"), ([1], "b")]``.
    """
    groups: dict[str, list[int]] = {}
    for number, text in enumerate(texts):
        if text:
            groups.setdefault(text, []).append(number)
    return [(numbers, text) for text, numbers in groups.items()]


class CellOutput(ABC):
    """Shows what engines print while they run a ``%%px`` cell, and a progress bar.

    Subclasses do the drawing, for a terminal or a notebook. `readers` has one reader for each
    task's output, and is empty if the output is not shown live. `count` is the number of tasks.
    With `has_headings`, a label such as ``[stdout:0]`` names the engine. The bar appears after
    `bar_after_s` seconds, or never if that is negative.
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
        self._changing = [("", "")] * len(readers)
        self._engine_ids = [-1] * len(readers)
        self._bar_after_s = bar_after_s
        self._started_s = time.monotonic()
        self._lines = live_lines()

    def update(self, ended_count: int, *, is_last: bool = False) -> None:
        """Show the output that has arrived, and the progress: `ended_count` tasks have ended.

        Parameters
        ----------
        is_last
            Whether something else will be written next, so that nothing may be held back.
        """
        now_s = time.monotonic()
        displays: list[_Display] = []
        for number, reader in enumerate(self._readers):
            if (new := reader.read()) is not None:
                self._engine_ids[number], self._changing[number] = new.engine_id, new.changing
                displays += ((new.engine_id, (number, at), each) for at, each in new.displays)
                for kind, text in zip(KINDS, new.texts, strict=True):
                    self._held[kind].add(number, text, now_s)
        is_late = 0 <= self._bar_after_s <= now_s - self._started_s
        progress = ended_count if is_late and ended_count < self._count else None
        self._show(displays, progress, is_last=is_last)

    @abstractmethod
    def _show(self, displays: list[_Display], progress: int | None, *, is_last: bool) -> None:
        """Show the buffered text of the tasks, and their new displays, such as figures.

        `progress` is the number of tasks that have ended, or None if no progress bar is wanted.
        """

    @abstractmethod
    def end(self) -> None:
        """Finish the live display of a ``%%px`` cell, and remove its progress bar."""

    def _engines(self, numbers: Iterable[int]) -> str:
        return ranges_text(self._engine_ids[number] for number in numbers)


class TerminalOutput(CellOutput):
    """Shows the engines' output for a ``%%px`` cell in a terminal, as it arrives.

    New text is appended below headings that name the engines. Progress bars are redrawn below
    all of it.
    """

    def _show(self, displays: list[_Display], progress: int | None, *, is_last: bool) -> None:
        now_s, writer = time.monotonic(), self._writer
        parts = [
            (kind, self._engines(numbers), text)
            for kind, held in self._held.items()
            for numbers, text in held.take(now_s, is_last=is_last or bool(displays))
        ]
        if self._lines is not None and (parts or displays):
            self._lines.show([])
        for part in parts:
            writer.write(*part)
        for display in displays:
            writer.display(*display)
        if self._lines is not None and writer.is_at_line_start:
            lines = [*chain(*map(writer.changing_lines, self._engine_ids, self._changing))]
            if progress is not None:
                elapsed_s = now_s - self._started_s
                lines.append(_bar_text(progress, self._count, elapsed_s))
            self._lines.show(lines)

    def end(self) -> None:
        """Erase the progress bars of a ``%%px`` cell, and end unfinished lines of output."""
        if self._lines is not None:
            self._lines.show([])
        self._writer.end_lines()


class NotebookOutput(CellOutput):
    """Shows the engines' output for a ``%%px`` cell in a notebook, as it arrives.

    It rewrites one display again and again, so each engine's text stays together instead of
    being mixed with that of the others. Engines with equal text share one section.
    """

    _lines: NotebookLines
    _updated_s = 0.0

    def _show(self, displays: list[_Display], progress: int | None, *, is_last: bool) -> None:
        now_s = time.monotonic()
        if is_last or displays or now_s - self._updated_s >= UPDATE_PERIOD_S:
            self._updated_s, text = now_s, self._text(is_last=is_last)
            if progress is not None:
                elapsed = f"{now_s - self._started_s:.0f} s"
                text += f"{progress} of {self._count} engines have finished, {elapsed}\n"
            self._lines.replace(text)
        for display in displays:
            self._writer.display(*display)

    def end(self) -> None:
        """Redraw a ``%%px`` cell's display with all of its output, and no progress line.

        While the engines run, long output is cut to its last lines, so this restores the rest.
        """
        self._lines.replace(self._text(is_last=True))

    def _text(self, *, is_last: bool) -> str:
        sections = []
        length_max = None if is_last else LIVE_LENGTH_MAX // max(len(self._readers), 1)
        for stream, (kind, held) in enumerate(self._held.items()):
            shown = [
                _end_of(text, length_max) + changing[stream]
                for text, changing in zip(held.texts, self._changing, strict=True)
            ]
            for numbers, text in grouped(shown):
                gap = " " if is_one_line(text) else "\n"
                heading = f"[{kind}:{self._engines(numbers)}]{gap}" * self._writer.has_headings
                sections.append(heading + text + ("" if text.endswith("\n") else "\n"))
        return "".join(sections)


def _end_of(text: str, length_max: int | None) -> str:
    """Return `text`, or "..." and its last lines if it has over `length_max` characters.

    A notebook's display of a running cell is redrawn several times per second, so it shows only
    the end of long output. None means no limit.
    """
    if length_max is None or len(text) <= length_max:
        return text
    end = text[-length_max:]
    return "...\n" + (end.partition("\n")[2] or end)


def _bar_text(done: int, total: int, elapsed_s: float) -> str:
    """Return the terminal's progress bar for a ``%%px`` cell, as one line of text.

    `elapsed_s` is cut to whole seconds, so that time alone changes the line only once a second.
    """
    from tqdm import tqdm

    has_blocks = (getattr(sys.stderr, "encoding", None) or "").lower().startswith("utf")
    style: dict[str, Any] = {"prefix": "%px", "unit": "engine", "ascii": not has_blocks}
    return str(tqdm.format_meter(done, total, int(elapsed_s), **style))
