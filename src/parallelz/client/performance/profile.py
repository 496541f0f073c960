"""Where running tasks spend their time: a table at a prompt, a flame graph in notebooks."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator
from pathlib import Path, PurePath

from parallelz.client.engines import Targets, resolve_to_list
from parallelz.client.performance.files import html_page
from parallelz.client.performance.flame_graph import Node, flame_graph
from parallelz.client.performance.stacks import request_stacks
from parallelz.client.wire.connection import Connection
from parallelz.ids import EngineId
from parallelz.protocol.answers import Frame, Stack, Stacks
from parallelz.safe_strings import counted, printable, span_text
from parallelz.system.imports.installations import SITE_FOLDERS

ROWS_COUNT_MAX = 12
SHARE_MIN = 0.01  # of what is shown in the table


class Profile:
    """The result of sampling the engines' call stacks: where their tasks spent the time.

    Use it to find the slow lines of your code. It prints as a table, and a notebook shows it as
    a flame graph.

    Attributes
    ----------
    seconds
        How long the engines were sampled.
    by_engine
        The samples of each engine: each distinct stack, and how long it lasted.
    """

    def __init__(self, seconds: float, by_engine: dict[EngineId, Stacks]) -> None:
        self.seconds = seconds
        self.by_engine = by_engine

    @property
    def busy_s(self) -> float:
        """The seconds in which the engines ran tasks during the profile, summed over engines.

        Divide it by `seconds` and the number of engines to see how busy they were. Additional
        threads of a task do not count.
        """
        return sum(stack.seconds for stack, _ in self._stacks() if not stack.thread)

    def _stacks(self) -> Iterator[tuple[Stack, list[Frame]]]:
        """Yield each sampled call stack of all engines, as a pair of the stack and its frames.

        The outermost call comes first.
        """
        for found in self.by_engine.values():
            for stack in found.stacks:
                yield stack, [found.frames[place] for place in stack.frames]

    def lines(self) -> dict[Frame, float]:
        """Return the seconds spent at each line of your own code, the slowest line first.

        A line includes the time in the libraries that it calls. If it calls more of your own
        code, that time counts for the innermost of your lines instead.
        """
        spent: Counter[Frame] = Counter()
        for stack, frames in self._stacks():
            if own := [frame for frame in frames if frame.is_own]:
                spent[own[-1]] += stack.seconds  # type: ignore[assignment]
        return dict(spent.most_common())

    def functions(self) -> dict[Frame, float]:
        """Return the seconds spent in each function itself, without its callees.

        The line in each `Frame` is one of those at which it was found.
        """
        spent: Counter[Frame] = Counter()
        first: dict[tuple[str, str], Frame] = {}
        for stack, (*_, frame) in self._stacks():
            spent[first.setdefault((frame.file, frame.function), frame)] += stack.seconds  # type: ignore[assignment]
        return dict(spent.most_common())

    def save(self, path: str | os.PathLike[str]) -> None:
        """Write the flame graph to a file of HTML, which any browser shows, also offline."""
        page = html_page("Profile", self._repr_html_())
        Path(path).write_text(page, encoding="utf-8")

    def __str__(self) -> str:
        return printable("\n".join([self._heading(), *self._remarks(), *self._table()]))

    __repr__ = __str__

    def _heading(self) -> str:
        engines = counted(len(self.by_engine), "engine")
        watched_s = self.seconds * len(self.by_engine)
        if not self.busy_s:
            return f"{engines} ran no task in {span_text(self.seconds)}"
        share = min(self.busy_s / watched_s, 1.0)
        return f"{engines}, watched for {span_text(self.seconds)}, ran tasks {share:.0%} of it"

    def _remarks(self) -> list[str]:
        return [f"engine {e}: {x.remark}" for e, x in self.by_engine.items() if x.remark]

    def _table(self) -> list[str]:
        total_s = sum(self.functions().values())
        lines = [
            (seconds, f"{PurePath(at.file).name}:{at.line} in {at.function}", at.text)
            for at, seconds in self.lines().items()
        ]
        functions = [
            (seconds, frame.function, "" if frame.is_own else _module(frame))
            for frame, seconds in self.functions().items()
        ]
        shown: list[str] = []
        for title, rows in (
            ("lines of your code, with what they call:", lines),
            ("functions, without what they call:", functions),
        ):
            kept = [row for row in rows[:ROWS_COUNT_MAX] if row[0] >= SHARE_MIN * total_s]
            if kept:
                width = max(len(name) for _, name, _ in kept)
                shown += ["", title]
                shown += [
                    f"{seconds / total_s:6.1%}  {name:{width}}  {text}".rstrip()
                    for seconds, name, text in kept
                ]
        return shown

    def _repr_html_(self) -> str:
        """Return the sampled call stacks as a flame graph in HTML, which notebooks display."""
        root = Node("all tasks", "")
        for stack, frames in self._stacks():
            root.add(frames, stack.seconds)
        return flame_graph(root, " · ".join([self._heading(), *self._remarks()]))


def profile_now(connection: Connection, targets: Targets, seconds: float) -> Profile:
    """Sample the stacks of engines for some seconds, and return where they spent the time."""
    if not seconds > 0:
        raise ValueError(f"seconds must be more than 0, not {seconds!r}")
    found = request_stacks(connection, resolve_to_list(connection, targets), seconds)
    return Profile(seconds, {each: _whole(stacks, seconds) for each, stacks in found.items()})


def _whole(stacks: Stacks, seconds: float) -> Stacks:
    """Attribute the whole profiling time to the one stack of an engine that gave no samples.

    If an engine does not answer, its supervisor takes a single snapshot of its stack instead.
    Other profiles are returned unchanged.
    """
    if stacks.span_s or not stacks.stacks:
        return stacks
    frames, (stack, *_) = stacks.frames, stacks.stacks
    return Stacks(frames, [type(stack)("", stack.frames, seconds)], seconds, stacks.remark)


def _module(frame: Frame) -> str:
    """Return a short name for the file of a library's frame, for the table of a profile."""
    parts = PurePath(frame.file).parts
    for name in SITE_FOLDERS:
        if name in parts:
            return "/".join(parts[parts.index(name) + 1 :])
    return "/".join(parts[-2:])
