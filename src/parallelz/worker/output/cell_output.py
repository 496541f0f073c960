"""Collects the output of a cell from an attached notebook or console."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import groupby
from operator import itemgetter

from parallelz.protocol.outputs import STREAM_LENGTH_MAX, cut_mark

TEXTS_COUNT_MAX = 100_000  # `print` writes each word separately
STREAMS = ("stdout", "stderr")


class CellOutput:
    """Buffers the output of an attached notebook's cell, or of a widget, on this engine.

    Any thread may add something. There is no lock, because a process that the cell forks could
    find it locked forever. `on_news` is called after each addition.
    """

    def __init__(self, on_news: Callable[[], object] = lambda: None) -> None:
        self._on_news = on_news
        self._shown: deque[tuple[str, str | dict[str, object]]] = deque()
        self._length = self._cut_length = 0

    def write(self, name: str, text: str) -> None:
        """Queue text that a cell has printed for its notebook; `name` is stdout or stderr.

        Text beyond the limit is only counted until the next `take`, so a cell that prints
        without end cannot fill the memory.
        """
        room = STREAM_LENGTH_MAX - self._length if len(self._shown) < TEXTS_COUNT_MAX else 0
        kept = text[: max(room, 0)]
        self._length += len(kept)
        self._cut_length += len(text) - len(kept)
        if kept:
            self._shown.append((name, kept))
        self._on_news()

    def add(self, kind: str, content: dict[str, object]) -> None:
        """Queue a Jupyter message for the notebook, in order with the cell's printed text.

        `kind` is the message's type, such as ``error`` or ``display_data``, and `content` is
        its body.
        """
        self._shown.append((kind, content))
        self._on_news()

    def take(self) -> list[tuple[str, dict[str, object]]]:
        """Remove and return the collected output, as Jupyter messages: a type and a content."""
        items = [self._shown.popleft() for _ in range(len(self._shown))]
        if self._cut_length:
            items.append(("stdout", cut_mark(self._cut_length)))
        self._length = self._cut_length = 0
        messages: list[tuple[str, dict[str, object]]] = []
        for kind, group in groupby(items, itemgetter(0)):
            contents = [content for _, content in group]
            if kind in STREAMS:
                text = "".join(map(str, contents))
                messages.append(("stream", {"name": kind, "text": text}))
            else:
                messages += [(kind, each) for each in contents if isinstance(each, dict)]
        return messages
