"""Buffers the output of engines briefly, so that identical lines are shown once."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from parallelz.ids import ranges

HOLD_S = 0.2
"""How long the output of an engine waits for the same output of the others."""


class HeldText:
    """The text of one stream of several tasks that was not shown yet."""

    def __init__(self, count: int) -> None:
        self._texts = [""] * count
        self._since_s: float | None = None  # None: there is no text

    def add(self, number: int, text: str, now_s: float) -> None:
        """Add text of a task."""
        if text:
            self._texts[number] += text
            if self._since_s is None:
                self._since_s = now_s

    def take(self, now_s: float, *, is_last: bool) -> list[tuple[list[int], str]]:
        """Return the output to show now: strings, each with the tasks that wrote it.

        Parameters
        ----------
        is_last
            Whether to return everything, because nothing will follow.
        """
        if self._since_s is None:
            return []
        if is_last:
            parts, self._texts = self._texts, [""] * len(self._texts)
        elif common := _common_lines(self._texts):
            parts = [common] * len(self._texts)
            self._texts = [text[len(common) :] for text in self._texts]
        elif now_s - self._since_s >= HOLD_S:
            # An unfinished line may be finished soon. If it is not, it is shown the next time.
            ends = [text.rfind("\n") + 1 or len(text) for text in self._texts]
            parts = [text[:end] for text, end in zip(self._texts, ends, strict=True)]
            self._texts = [text[end:] for text, end in zip(self._texts, ends, strict=True)]
        else:
            return []
        self._since_s = now_s if any(self._texts) else None
        return grouped(parts)


def _common_lines(texts: Sequence[str]) -> str:
    """Return the lines that all tasks have written, if none has written anything else."""
    longest, shortest = max(texts, key=len), min(texts, key=len)
    if not all(map(longest.startswith, texts)):
        return ""
    return shortest[: shortest.rfind("\n") + 1]


def grouped(texts: Iterable[str]) -> list[tuple[list[int], str]]:
    """Return each different text once, with the numbers of the tasks that have written it."""
    groups: dict[str, list[int]] = {}
    for number, text in enumerate(texts):
        if text:
            groups.setdefault(text, []).append(number)
    return [(numbers, text) for text, numbers in groups.items()]


def ranges_text(engine_ids: Iterable[int]) -> str:
    """Return ids as a short text, such as ``0-3,6``."""
    return ",".join(str(a) if a == b else f"{a}-{b}" for a, b in ranges(engine_ids))
