"""Shows what tasks printed and displayed: rich output in IPython, text elsewhere."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Literal

from parallelz.display.display_data import KINDS, WIDGET_VIEW, show_data
from parallelz.ipython_shell import is_notebook, running_shell
from parallelz.system.output import streams
from parallelz.system.output.safe_writes import write_safely
from parallelz.system.output.terminal_lines import as_shown

GroupBy = Literal["type", "engine", "order"]

WIDGETS_COUNT_MAX = 20


def show_outputs(
    tasks: Sequence[Mapping[str, Any]], groupby: GroupBy, *, result_only: bool
) -> None:
    """Show here what tasks have printed and displayed, and then the values of their cells.

    `tasks` has the metadata of each task.
    """
    if groupby not in ("type", "engine", "order"):
        raise ValueError(f"groupby must be 'type', 'engine' or 'order', not {groupby!r}")
    kinds = () if result_only else ("stdout", "stderr", "outputs")
    order = [(task, kind) for task in tasks for kind in kinds]
    if groupby == "type":
        order = [(task, kind) for kind in kinds for task in tasks]
    for task, kind in order:
        heading = f"[{kind.removesuffix('s')}:{task['engine_id']}] " if len(tasks) > 1 else ""
        if kind == "outputs":
            for display in task[kind]:
                show_bundle(display.get("data", {}), heading)
        elif text := as_shown(task[kind] or ""):
            streams.write(kind, heading + text + ("" if text.endswith("\n") else "\n"))
    for task in tasks:
        result = task["execute_result"]
        if isinstance(result, dict):
            count = result.get("execution_count", "")
            prompt = _in_colour(f"Out[{task['engine_id']}:{count}]:")
            show_bundle(result.get("data", {}), f"{prompt} ")


def show_bundle(bundle: dict[str, object], heading: str) -> object:
    """Do as `show_data`, but for a widget, first wait until the notebook has it."""
    view = bundle.get(WIDGET_VIEW)
    if isinstance(view, dict) and is_notebook():
        from parallelz.display.widgets import is_open  # only notebooks need it

        if not is_open(str(view.get("model_id"))):
            return None  # its task has closed it
    return show_data(bundle, heading)


class WidgetEcho:
    """Displays the widgets of one call's tasks, up to `WIDGETS_COUNT_MAX`."""

    def __init__(self) -> None:
        self._count = 0

    def show(self, display: dict[str, Any]) -> None:
        self._count += 1
        if self._count <= WIDGETS_COUNT_MAX:
            show_bundle(display["data"], "")

    def finish(self) -> None:
        """Say how many widgets were left out, and begin to count again."""
        if (left_out := self._count - WIDGETS_COUNT_MAX) > 0:
            write_safely(
                "stderr",
                f"({left_out} more widgets of these tasks are not shown. For progress bars"
                " in many tasks, use tqdm.tqdm: they take less space.)\n",
            )
        self._count = 0


def _in_colour(prompt: str) -> str:
    """Return a label such as ``Out[0:1]:`` in red, or unchanged if IPython uses no colours."""
    shell = running_shell()
    has_colours = getattr(shell, "colors", "nocolor").lower() != "nocolor"
    return f"\x1b[31m{prompt}\x1b[0m" if has_colours else prompt


def is_one_line(text: str) -> bool:
    return "\n" not in text.removesuffix("\n")


class HeadedWriter:
    """Prints the output of tasks under labels, such as ``[stdout:0]``, that name the engine.

    A label is written only when the engine or the stream changes, and never if `has_headings`
    is False. The text goes to the current `sys.stdout` and `sys.stderr`.
    """

    def __init__(self, *, has_headings: bool) -> None:
        self.has_headings = has_headings
        self._handles: dict[object, Any] = {}  # of IPython's displays, by place
        self._heading = ""  # of what was written last
        self._is_at_line_start = dict.fromkeys(KINDS, True)

    @property
    def is_at_line_start(self) -> bool:
        """Whether the text last written to stdout and to stderr ended with a newline.

        Only then may progress bars be drawn below the output, because they would otherwise
        garble an unfinished line.
        """
        return all(self._is_at_line_start.values())

    def write(self, kind: str, engines: object, text: str) -> None:
        """Print a task's `text` to the stream `kind`, which is "stdout" or "stderr".

        `engines` is the id of one engine, or a label for several.
        """
        if text:
            self._begin(kind, kind, engines, shares_line=is_one_line(text))
            streams.write(kind, text)
            self._is_at_line_start[kind] = text.endswith("\n")

    def display(
        self, engines: object, place: object, display: Mapping[str, dict[str, object]]
    ) -> None:
        """Show a task's rich output, such as a figure or a table, under a label for `engines`.

        `place` is any key that identifies this output. If the same key comes again, a notebook
        updates the earlier output in place, and a terminal ignores the new one.
        """
        bundle = display.get("data", {})
        if place not in self._handles:
            self._begin("output", "stdout", engines)
            self._handles[place] = show_bundle(bundle, "")
        elif (handle := self._handles[place]) is not None:
            handle.update(bundle, raw=True)

    def end_lines(self) -> None:
        # Both are often the same terminal, where a heading must not follow a progress bar.
        for kind in KINDS:
            if not self._is_at_line_start[kind]:
                streams.write(kind, "\n")
                self._is_at_line_start[kind] = True

    def changing_lines(self, engines: object, changing: tuple[str, str]) -> list[str]:
        """Return a task's unfinished lines, such as progress bars, each with its heading.

        `changing` has the text for stdout and stderr.
        """
        return [
            f"[{kind}:{engines}] {line}" if self.has_headings else line
            for kind, text in zip(KINDS, changing, strict=True)
            for line in text.splitlines()
        ]

    def _begin(
        self, kind: str, stream_kind: str, engines: object, *, shares_line: bool = False
    ) -> None:
        """Write a label such as ``[stdout:0]``, unless the previous output had the same one."""
        heading = f"[{kind}:{engines}] "
        if not self.has_headings or heading == self._heading:
            return
        self.end_lines()
        streams.write(stream_kind, heading if shares_line else f"{heading}\n")
        self._heading = heading
