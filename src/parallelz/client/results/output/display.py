"""Shows what tasks printed and displayed: rich output in IPython, text elsewhere."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Literal

from parallelz.client.results.outcomes import Metadata
from parallelz.client.wire.widgets import is_open
from parallelz.ipython_shell import is_notebook, running_shell
from parallelz.system import streams
from parallelz.system.terminal_lines import as_shown

WIDGET_VIEW = "application/vnd.jupyter.widget-view+json"

GroupBy = Literal["type", "engine", "order"]


def show_outputs(tasks: Sequence[Metadata], groupby: GroupBy, *, result_only: bool) -> None:
    """Show the outputs of tasks, grouped by their type or by their engine."""
    if groupby not in ("type", "engine", "order"):
        raise ValueError(f"groupby must be 'type', 'engine' or 'order', not {groupby!r}")
    has_headings = len(tasks) > 1
    if groupby == "type" and not result_only:
        for kind in ("stdout", "stderr"):
            for task in tasks:
                _show_stream(task, kind, has_headings)
        for task in tasks:
            _show_displays(task, has_headings)
    elif not result_only:
        for task in tasks:
            _show_stream(task, "stdout", has_headings)
            _show_stream(task, "stderr", has_headings)
            _show_displays(task, has_headings)
    for task in tasks:
        result = task["execute_result"]
        if isinstance(result, dict):
            count = result.get("execution_count", "")
            prompt = _in_colour(f"Out[{task['engine_id']}:{count}]:")
            show_bundle(result.get("data", {}), f"{prompt} ")


def _show_stream(task: Metadata, kind: str, has_headings: bool) -> None:  # noqa: FBT001
    text = as_shown(str(task[kind] or ""))
    if text:
        heading = f"[{kind}:{task['engine_id']}] " if has_headings else ""
        streams.write(kind, heading + text + ("" if text.endswith("\n") else "\n"))


def _show_displays(task: Metadata, has_headings: bool) -> None:  # noqa: FBT001
    displays = task["outputs"]
    assert isinstance(displays, Iterable)
    for display in displays:
        heading = f"[output:{task['engine_id']}] " if has_headings else ""
        show_bundle(display.get("data", {}), heading)


def show_bundle(bundle: dict[str, object], heading: str) -> object:
    """Show one display: richly if this IPython can do so, and otherwise as text.

    Returns
    -------
    object
        IPython's handle, by which the display can be changed; None if there is none.
    """
    text = str(bundle.get("text/plain", ""))
    view = bundle.get(WIDGET_VIEW)
    if isinstance(view, dict) and is_notebook() and not is_open(str(view.get("model_id"))):
        return None  # its task has closed it
    if _can_show(bundle):
        from IPython.display import display

        if heading:
            streams.write("stdout", heading.rstrip() + "\n")
        return display(bundle, raw=True, display_id=True)  # type: ignore[no-untyped-call]
    if heading and "\n" in text:
        streams.write("stdout", f"{heading.rstrip()}\n{text}\n")
    else:
        streams.write("stdout", f"{heading}{text}\n")
    return None


def _can_show(bundle: dict[str, object]) -> bool:
    """Return whether IPython can show more of a display than its text."""
    shell = running_shell()
    kinds = bundle.keys() - {"text/plain"}
    # Terminals show only those kinds that the user has configured.
    return bool(kinds) and (
        hasattr(shell, "kernel") or not kinds.isdisjoint(getattr(shell, "mime_renderers", ()))
    )


def _in_colour(prompt: str) -> str:
    """Return the prompt of a value in red, where IPython uses colours."""
    shell = running_shell()
    has_colours = getattr(shell, "colors", "nocolor").lower() != "nocolor"
    return f"\x1b[31m{prompt}\x1b[0m" if has_colours else prompt
