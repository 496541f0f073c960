"""The lines at the bottom of the terminal that are redrawn, such as progress bars.

All calls of a process share them, so the bars of several threads do not overwrite each other.
Write other text inside `hidden`, and it appears above them.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator, Sequence
from itertools import chain

from parallelz.system.output import streams


class _Footer:
    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._lock = threading.RLock()
        self._lines: dict[object, Sequence[str]] = {}  # by their owner
        self._drawn: list[str] = []
        self._hidden_count = 0

    def show(self, owner: object, lines: Sequence[str]) -> None:
        """Show lines at the bottom of the terminal, in place of this owner's earlier ones.

        `owner` is any key, such as a progress bar. Each line must be narrower than the
        terminal. An empty list removes the owner's lines.
        """
        with self._lock:
            if lines:
                self._lines[owner] = lines
            else:
                self._lines.pop(owner, None)
            self._draw()

    @contextlib.contextmanager
    def hidden(self) -> Iterator[None]:
        """Hide the progress bars during a block, which may print complete lines.

        They are drawn again afterwards, below the new text. Otherwise that text would be mixed
        into a bar, and the next redraw would erase it.
        """
        try:
            with self._lock:
                self._hidden_count += 1
                self._draw()
            yield
        finally:
            with self._lock:
                self._hidden_count -= 1
                self._draw()

    def _draw(self) -> None:
        lines = [] if self._hidden_count else list(chain(*self._lines.values()))
        if lines == self._drawn:
            return
        up = f"\x1b[{len(self._drawn) - 1}A" if len(self._drawn) > 1 else ""
        self._drawn = lines
        with contextlib.suppress(OSError, ValueError):  # the terminal is gone
            # In one piece, so that nothing flickers.
            streams.write("stderr", f"\r{up}\x1b[J" + "\n".join(lines))


_footer = _Footer()
show = _footer.show
hidden = _footer.hidden

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_footer.reset)
