"""The files of reports, traces and profiles: their names, and the frame of a page of HTML."""

from __future__ import annotations

import html
import os
from pathlib import Path

from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import UsageWarning

_OTHER_FORMATS = (
    *(".html", ".htm", ".json", ".pdf", ".png", ".svg", ".jpg", ".jpeg"),
    *(".csv", ".xlsx", ".docx", ".md", ".ipynb"),
)
STYLE = """\
:root{color-scheme:light dark;--line:light-dark(#d8dee4,#3d444d);
--soft:light-dark(#59636e,#9198a1)}
body{font:15px/1.45 system-ui,sans-serif;max-width:72rem;margin:2rem auto;padding:0 1.2rem;
background:light-dark(#fff,#0d1117);color:light-dark(#1f2328,#e6edf3)}"""


def file_for(path: str | os.PathLike[str], what: str, *suffixes: str) -> Path:
    """Return the path to which a report or trace is written, given the user's `path`.

    `suffixes` are those that suit the content, and `what` names it, such as "report". If `path`
    promises another format, warn and append the first suffix: "run.pdf" becomes "run.pdf.html".
    An error would be worse: it would end a script that may not have saved its results yet.
    """
    asked = Path(os.path.expanduser(path))
    suffix = asked.suffix.lower()
    if suffix not in _OTHER_FORMATS or suffix in suffixes:
        return asked
    file = asked.with_name(asked.name + suffixes[0])
    hint = "; a browser can print it as PDF" if (suffix, what) == (".pdf", "report") else ""
    warn_user(
        f"a {what} cannot be written as {suffix}, so it is in {str(file)!r}{hint}", UsageWarning
    )
    return file


def html_page(title: str, body: str, style: str = "") -> str:
    """Wrap `body` in a complete HTML page, such as for a performance report or a profile.

    The page is self-contained, so it works offline. `body` and `style` are not escaped.
    """
    name = html.escape(title)
    return (
        '<!DOCTYPE html>\n<html lang="en"><head><meta charset="utf-8">'
        '<meta name="viewport" content="width=device-width,initial-scale=1">'
        f"<title>{name}</title><style>{STYLE}{style}</style></head>"
        f"<body><h1>{name}</h1>{body}</body></html>\n"
    )
