"""Shows one thing that a task has displayed. It needs no client, unlike a widget."""

from __future__ import annotations

from parallelz.ipython_shell import running_shell
from parallelz.system.output import streams

WIDGET_VIEW = "application/vnd.jupyter.widget-view+json"

KINDS = ("stdout", "stderr")


def show_data(bundle: dict[str, object], heading: str) -> object:
    """Show a figure, table or value from a task: richly if IPython can, otherwise as text.

    `bundle` has its representations by MIME type. Return IPython's handle, by which the display
    can be changed, or None.
    """
    if _can_show(bundle):
        from IPython.display import display

        if heading:
            streams.write("stdout", heading.rstrip() + "\n")
        return display(bundle, raw=True, display_id=True)  # type: ignore[no-untyped-call]
    text = str(bundle.get("text/plain", ""))
    if heading and "\n" in text:
        streams.write("stdout", f"{heading.rstrip()}\n{text}\n")
    else:
        streams.write("stdout", f"{heading}{text}\n")
    return None


def _can_show(bundle: dict[str, object]) -> bool:
    """Return whether the running IPython can render a display as more than plain text."""
    shell = running_shell()
    kinds = bundle.keys() - {"text/plain"}
    # Terminals show only those kinds that the user has configured.
    return bool(kinds) and (
        hasattr(shell, "kernel") or not kinds.isdisjoint(getattr(shell, "mime_renderers", ()))
    )
