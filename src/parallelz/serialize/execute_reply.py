"""The result of code that ran as a cell."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from parallelz.ids import EngineId
from parallelz.protocol.outputs import Outputs
from parallelz.system.output.terminal_lines import as_shown

REPR_LENGTH_MAX = 80  # characters of a value or of printed text


def _representation(mime_type: str) -> Callable[[ExecuteReply], object]:
    """Return a method like ``_repr_html_`` that gives a cell's value as `mime_type`.

    IPython calls such methods to display the result of a remote cell. The method returns the
    data, a pair of data and metadata, or None if the value lacks that format.
    """

    def represent(reply: ExecuteReply) -> object:
        data = reply.data.get(mime_type)
        metadata = (reply.execute_result or {}).get("metadata", {}).get(mime_type)
        return (data, metadata) if data is not None and metadata else data

    return represent


class ExecuteReply:
    """The value of a cell's last expression and what the cell printed, as text.

    The engine returns an empty object, and the client fills it from the task's output.

    Attributes
    ----------
    stdout, stderr
        What the cell printed.
    execute_result
        ``{"data": {"text/plain": ...}, "metadata": ..., "execution_count": ...}``, or None if
        the cell had no value.
    outputs
        What the cell displayed, each as ``{"data": ..., "metadata": ...}``.
    execution_count
        The number of the cell on its engine; for a silent cell, that of the previous one. None:
        the code was a file.
    engine_id
        The engine that ran the cell.
    metadata
        As `AsyncResult.metadata` for this task. Its keys work as attributes and items, too.
    """

    def __init__(
        self,
        outputs: Outputs | None = None,
        engine_id: EngineId | None = None,
        metadata: Mapping[str, Any] | None = None,
        execution_count: int | None = None,
    ) -> None:
        shown = outputs or Outputs()
        self.stdout = shown.stdout
        self.stderr = shown.stderr
        encoded = shown.execute_result
        self.execute_result: dict[str, Any] | None = (
            msgspec.msgpack.decode(encoded) if encoded else None
        )
        self.outputs: list[dict[str, Any]] = (
            msgspec.msgpack.decode(shown.displays) if shown.displays else []
        )
        self.execution_count: int | None = (self.execute_result or {}).get(
            "execution_count", execution_count
        )
        self.engine_id = engine_id
        self.metadata = dict(metadata or {})

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401 - any metadata
        # Replies that earlier releases pickled lack some attributes.
        count = (vars(self).get("execute_result") or {}).get("execution_count")
        missing: dict[str, Any] = {"execution_count": count, "outputs": [], "metadata": {}}
        known = missing | vars(self).get("metadata", {})
        if name in known:
            return known[name]
        raise AttributeError(f"an ExecuteReply has no {name!r}")

    def __getitem__(self, key: str) -> Any:  # noqa: ANN401 - any metadata
        return self.metadata[key]

    __iter__ = None  # not a sequence, although it has items

    @property
    def text(self) -> str:
        """The value as text, or "" if the cell had none."""
        return str(self.data.get("text/plain", ""))

    @property
    def data(self) -> Mapping[str, object]:
        """The representations of the value, by MIME type."""
        bundle: Mapping[str, object] = (self.execute_result or {}).get("data", {})
        return bundle

    def __repr__(self) -> str:
        number = "" if self.execute_result is None else f"[{self.execution_count}]"
        printed = {"stdout": self.stdout, "stderr": self.stderr}
        parts = [
            *([_short(self.text)] if self.text else []),
            *(f"{name}={_short(text)!r}" for name, text in printed.items() if text),
        ]
        return f"<{type(self).__name__}{number}{': ' if parts else ''}{', '.join(parts)}>"

    def __str__(self) -> str:
        where = f"Out[{self.engine_id}:{self.execution_count}]: "
        value = where + self.text if self.text else ""
        return f"{as_shown(self.stdout)}{as_shown(self.stderr)}{value}" or repr(self)

    def _repr_mimebundle_(self, include: object = None, exclude: object = None) -> object:
        """Return the cell's value in all its formats, by MIME type, for a notebook to show.

        IPython calls this, so a table or image from an engine looks as it would locally. The
        plain text also has what the cell printed. `include` and `exclude` are ignored.
        """
        return {**self.data, "text/plain": str(self)}

    _repr_html_ = _representation("text/html")
    _repr_markdown_ = _representation("text/markdown")
    _repr_latex_ = _representation("text/latex")
    _repr_json_ = _representation("application/json")
    _repr_javascript_ = _representation("application/javascript")
    _repr_png_ = _representation("image/png")
    _repr_jpeg_ = _representation("image/jpeg")
    _repr_svg_ = _representation("image/svg+xml")


def _short(text: str) -> str:
    return text if len(text) <= REPR_LENGTH_MAX else f"{text[: REPR_LENGTH_MAX - 3]}..."
