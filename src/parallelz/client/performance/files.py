"""Checks the names of the files that reports and traces are written to."""

from __future__ import annotations

import os
from pathlib import Path

_OTHER_FORMATS = (
    *(".html", ".htm", ".json", ".pdf", ".png", ".svg", ".jpg", ".jpeg"),
    *(".csv", ".xlsx", ".docx", ".md", ".ipynb"),
)


def checked_path(path: str | os.PathLike[str], what: str, *suffixes: str) -> Path:
    """Return `path`, or raise ValueError if its suffix promises another format."""
    found = Path(path)
    suffix = found.suffix.lower()
    if suffix in _OTHER_FORMATS and suffix not in suffixes:
        hint = (
            "; a browser can print that as PDF" if (suffix, what) == (".pdf", "report") else ""
        )
        raise ValueError(
            f"a {what} cannot be written as {suffix}: name the file"
            f" {found.with_suffix(suffixes[0]).name!r}{hint}"
        )
    return found
