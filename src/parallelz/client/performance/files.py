"""Chooses the names of the files that reports and traces are written to."""

from __future__ import annotations

import os
from pathlib import Path

from parallelz.system.warn_user import warn_user

_OTHER_FORMATS = (
    *(".html", ".htm", ".json", ".pdf", ".png", ".svg", ".jpg", ".jpeg"),
    *(".csv", ".xlsx", ".docx", ".md", ".ipynb"),
)


def file_for(path: str | os.PathLike[str], what: str, *suffixes: str) -> Path:
    """Return `path`; if its suffix promises another format, warn and append the right one.

    An error would be worse: it would end a script that may not have saved its results yet.
    """
    asked = Path(os.path.expanduser(path))
    suffix = asked.suffix.lower()
    if suffix not in _OTHER_FORMATS or suffix in suffixes:
        return asked
    file = asked.with_name(asked.name + suffixes[0])
    hint = "; a browser can print it as PDF" if (suffix, what) == (".pdf", "report") else ""
    warn_user(f"a {what} cannot be written as {suffix}, so it is in {str(file)!r}{hint}")
    return file
