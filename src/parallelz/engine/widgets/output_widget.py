"""Captures the output of the `with` block of an `Output` widget."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack

from parallelz.engine.runtime.cell_output import CellOutput
from parallelz.engine.runtime.output import output

OUTPUTS_COUNT_MAX = 200
TEXT_LENGTH_MAX = 100_000

Output = dict[str, object]
"""An output in the format of notebooks."""


class CapturedOutput:
    """The outputs of one widget, which later blocks extend or clear.

    Parameters
    ----------
    on_news
        Called when there is something new.
    """

    def __init__(self, on_news: Callable[[], object]) -> None:
        self._shown = CellOutput()
        self._on_news = on_news
        self._block = ExitStack()
        self._outputs: list[Output] = []
        self._is_to_clear = False

    def begin(self) -> None:
        """Start to capture the caller's output."""
        states = output.suspend()
        self._block.callback(output.resume, states)
        self._block.enter_context(output.diverted(self._write, self._display, self._clear))

    def end(self) -> None:
        """Stop capturing, and restore the previous target."""
        self._block.close()

    def take(self) -> list[Output] | None:
        """Return all outputs if there is anything new."""
        messages = self._shown.take()
        for kind, content in messages:
            if kind == "clear_output":
                self._is_to_clear = True
                if content["wait"]:
                    continue  # until there is something in its place
            if self._is_to_clear:
                self._outputs.clear()
                self._is_to_clear = False
            if kind != "clear_output":
                self._append({**content, "output_type": kind})
        return self._outputs[-OUTPUTS_COUNT_MAX:] if messages else None

    def _append(self, shown: Output) -> None:
        last = self._outputs[-1] if self._outputs else {}
        if "text" in shown and last.get("name") == shown["name"]:
            text = f"{last['text']}{shown['text']}"[-TEXT_LENGTH_MAX:]
            self._outputs[-1] = {**shown, "text": text}
        else:
            shown.pop("transient", None)
            self._outputs.append(shown)
            del self._outputs[:-OUTPUTS_COUNT_MAX]

    def _write(self, name: str, text: str) -> None:
        self._shown.write(name, text)
        self._on_news()

    def _display(self, item: dict[str, object]) -> None:
        self._shown.display(item)
        self._on_news()

    def _clear(self, *, wait: bool) -> None:
        self._shown.clear(wait=wait)
        self._on_news()
