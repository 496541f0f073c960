"""Writes the output of several engines below headings that name the stream and engines."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from parallelz.client.results.output.display import show_bundle
from parallelz.system import streams

KINDS = ("stdout", "stderr")


class HeadedWriter:
    """Writes to the current `sys.stdout` and `sys.stderr`.

    Parameters
    ----------
    has_headings
        Whether to write a line such as ``[stdout:0]`` above the output of an engine.
    """

    def __init__(self, *, has_headings: bool) -> None:
        self.has_headings = has_headings
        self._handles: dict[object, Any] = {}  # of IPython's displays, by place
        self._heading = ""  # of what was written last
        self._is_at_line_start = dict.fromkeys(KINDS, True)

    @property
    def is_at_line_start(self) -> bool:
        """Whether both streams have ended their last line."""
        return all(self._is_at_line_start.values())

    def write(self, kind: str, engines: object, text: str) -> None:
        """Write to a stream; `engines` is the id of one engine, or a label for several."""
        if text:
            self._begin(kind, kind, engines)
            streams.write(kind, text)
            self._is_at_line_start[kind] = text.endswith("\n")

    def display(
        self, engines: object, place: object, display: Mapping[str, dict[str, object]]
    ) -> None:
        """Show something that a task has displayed.

        Parameters
        ----------
        place
            Notebooks replace what was shown with the same place. Elsewhere, only the first is
            shown.
        """
        bundle = display.get("data", {})
        if place not in self._handles:
            self._begin("output", "stdout", engines)
            self._handles[place] = show_bundle(bundle, "")
        elif (handle := self._handles[place]) is not None:
            handle.update(bundle, raw=True)

    def end_lines(self) -> None:
        """End unfinished lines, so that something else can follow."""
        # Both are often the same terminal, where a heading must not follow a progress bar.
        for kind in KINDS:
            if not self._is_at_line_start[kind]:
                streams.write(kind, "\n")
                self._is_at_line_start[kind] = True

    def changing_lines(self, engines: object, changing: tuple[str, str]) -> list[str]:
        """Return what may still change on both streams, each line with its own heading."""
        return [
            f"[{kind}:{engines}] {line}" if self.has_headings else line
            for kind, text in zip(KINDS, changing, strict=True)
            for line in text.splitlines()
        ]

    def _begin(self, kind: str, stream_kind: str, engines: object) -> None:
        """Write the heading of the output that follows, unless it is the current one."""
        heading = f"[{kind}:{engines}] "
        if not self.has_headings or heading == self._heading:
            return
        self.end_lines()
        streams.write(stream_kind, f"{heading}\n")
        self._heading = heading
