"""Text that overwrites itself becomes what a terminal shows in the end."""

from __future__ import annotations

import io

import pytest
from tqdm import tqdm

from parallelz.system.output.terminal_lines import LENGTH_MAX, ChangingLines


class Stream(io.StringIO):
    """Takes the settled lines after every few texts, as engines do after some time."""

    def __init__(self, period: int) -> None:
        super().__init__()
        self._lines = ChangingLines()
        self._period = period
        self._count = 0
        self.settled = ""
        self.lengths: list[int] = []  # how many lines were changing

    def write(self, text: str) -> int:
        self.settled += self._lines.feed(text)
        self._count += 1
        if self._count % self._period == 0:
            self.settled += self._lines.settle()
            self.lengths.append(len(self._lines.text.splitlines()))
        return len(text)

    def end(self) -> str:
        return self.settled + self._lines.finish()


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("plain\ntext", "plain\ntext"),
        ("a\r\nb\r\n", "a\nb\n"),
        ("10%\r20%\r100%\n", "100%\n"),
        ("long\rab", "abng"),
        ("ab\b\bc\n", "cb\n"),
        ("\x1b[31mred\x1b[0m\n", "\x1b[31mred\x1b[0m\n"),
        ("\rone\ntwo\x1b[1A\r\x1b[2Knew\n", "new\ntwo"),
        ("\rone\ntwo\x1b[1A\r\x1b[Jnew\n", "new\n"),
        ("\rbar\x1b[?25l\n", "bar\n"),
    ],
)
@pytest.mark.parametrize("is_in_pieces", [False, True])
def test_the_end_is_what_a_terminal_shows(text: str, shown: str, is_in_pieces: bool) -> None:
    lines = ChangingLines()
    if is_in_pieces and not text.startswith(("plain", "\x1b[31m")):
        lines.feed("\r")  # from now on, nothing passes before it is final
        passed = "".join(map(lines.feed, text.replace("\x1b", " \x1b").split(" ")))
    else:
        passed = lines.feed(text)
    assert passed + lines.finish() == shown


@pytest.mark.parametrize("period", [4, 5, 1000])  # tqdm draws a bar by up to 3 writes
def test_nested_bars_leave_their_last_state(
    period: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tqdm, "monitor_interval", 0)  # no thread
    stream = Stream(period)
    print("begin", file=stream)
    for epoch in tqdm(range(3), "epochs", file=stream, mininterval=0):
        for _ in tqdm(range(5), "steps", file=stream, mininterval=0, leave=False):
            pass
        tqdm.write(f"loss of {epoch}", file=stream)
    print("end", file=stream)
    begin, *losses, bar, end = stream.end().splitlines()
    assert (begin, losses, end) == ("begin", [f"loss of {n}" for n in range(3)], "end")
    assert bar.startswith("epochs: 100%")
    assert all(length <= 3 for length in stream.lengths)


def test_what_has_passed_is_not_overwritten() -> None:
    lines = ChangingLines()
    assert lines.feed("Loading") == "Loading"
    assert lines.feed("\rdone\n") == "\n"
    assert lines.text == "done"
    assert lines.settle() == ""  # the program may return to it at once
    assert lines.has_more
    assert lines.settle() == "done\n"
    assert not lines.has_more
    assert lines.feed("more") == "more"


def test_a_flood_of_changing_text_is_not_kept() -> None:
    lines = ChangingLines()
    passed = sum(len(lines.feed("\r" + "x" * 1000 + "\n")) for _ in range(1000))
    assert passed >= 1_000_000 - LENGTH_MAX
