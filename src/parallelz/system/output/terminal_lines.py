"""Computes what a terminal shows for text that overwrites itself, as progress bars do."""

from __future__ import annotations

import re

LINES_MAX = 50
LENGTH_MAX = 10_000
"""How many characters may change. More than that is not a progress bar."""

_GOES_BACK = re.compile(r"[\r\b]|\x1b\[\d*[AFGH]")
_PARTS = re.compile(r"\x1b\[([\d;?]*)([@-~])|[\r\n\b]|[^\r\n\b\x1b]+|\x1b")


def as_shown(text: str) -> str:
    """Return a complete text as a terminal shows it, with the last state of progress bars.

    Carriage returns and backspaces are applied, and in a text that has them, also moves of the
    cursor up and down.
    """
    if "\r" not in text and "\b" not in text:
        return text
    lines = ChangingLines()
    return lines.feed(text) + lines.finish()


class ChangingLines:
    """Separates the text of a stream into lines that stay and lines that may still change.

    Plain text passes through. Once a program returns to the start of a line, or to lines above
    it, these are kept here until it has left them. Nested progress bars return to the highest
    bar after each change, so everything above the cursor is final.
    """

    def __init__(self) -> None:
        self._is_mid_line = False  # what has passed ends with an unfinished line
        self._begin([])

    def _begin(self, lines: list[str]) -> None:
        self._lines = lines  # empty: nothing changes
        self._row = self._column = 0
        self._top = 0  # the highest row since the last `settle`

    @property
    def text(self) -> str:
        """The lines that may still change."""
        return "\n".join(map(str.rstrip, self._lines)).rstrip("\n")

    @property
    def has_more(self) -> bool:
        """Whether finished lines are waiting, which the next call of `settle` returns.

        The reader must then call `settle` again, even if the task prints nothing more.
        """
        return self._top > 0

    def feed(self, text: str) -> str:
        """Take new text; return the part that does not change any more."""
        passed = ""
        if not self._lines:
            found = _GOES_BACK.search(text) if "\r" in text or "\b" in text else None
            if found is not None and "\r\n" in text:
                text = text.replace("\r\n", "\n")
                found = _GOES_BACK.search(text)
            if found is None:
                if text:
                    self._is_mid_line = not text.endswith("\n")
                return text
            start = text.rfind("\n", 0, found.start()) + 1
            passed, text = text[:start], text[start:]
            if not passed and self._is_mid_line:
                passed = "\n"  # the beginning of the line can no longer be overwritten
            self._begin([""])
        self._write(text)
        if len(self._lines) > LINES_MAX or sum(map(len, self._lines)) > LENGTH_MAX:
            passed += self.finish()
            self._is_mid_line = not passed.endswith("\n")
        return passed

    def settle(self) -> str:
        """Remove and return the lines that can no longer be overwritten. Call it regularly.

        A program may be in the middle of redrawing several progress bars. So a line is returned
        only if the cursor has stayed below it since the last call.
        """
        settled = self._lines[: self._top]
        del self._lines[: self._top]
        self._row -= self._top
        self._top = self._row
        if self._lines == [""]:
            self._begin([])
            self._is_mid_line = False
        return "".join(f"{line.rstrip()}\n" for line in settled)

    def finish(self) -> str:
        """Return the lines that could still change, as they look now, and reset the state."""
        text = "\n".join(map(str.rstrip, self._lines))
        self._begin([])
        self._is_mid_line = False
        return text

    def _write(self, text: str) -> None:
        for part in _PARTS.finditer(text):
            match part[0]:
                case "\r":
                    self._column = 0
                case "\n":
                    self._move(1)
                    self._column = 0
                case "\b":
                    self._column = max(self._column - 1, 0)
                case _ if part[2] and part[2] != "m":
                    self._obey(part[2], part[1])
                case word:  # colours, too
                    self._put(word)

    def _put(self, text: str) -> None:
        line = self._lines[self._row]
        end = self._column + len(text)
        self._lines[self._row] = line[: self._column].ljust(self._column) + text + line[end:]
        self._column = end

    def _move(self, count: int) -> None:
        self._row = max(self._row + count, 0)
        self._top = min(self._top, self._row)
        self._lines += [""] * (self._row + 1 - len(self._lines))

    def _obey(self, command: str, argument: str) -> None:
        """Apply a terminal escape sequence that moves the cursor or erases text."""
        count = min(int(argument), LINES_MAX) if argument.isdecimal() else 0
        match command:
            case "A":
                self._move(-max(count, 1))
            case "B":
                self._move(max(count, 1))
            case "K":
                line = self._lines[self._row]
                self._lines[self._row] = "" if count == 2 else line[: self._column]
            case "J":
                self._lines[self._row] = self._lines[self._row][: self._column]
                del self._lines[self._row + 1 :]
            case _:
                pass
