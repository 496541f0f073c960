"""A self-contained HTML page in the colour scheme of the reader's system."""

from __future__ import annotations

import html

STYLE = """\
:root{color-scheme:light dark;--line:light-dark(#d8dee4,#3d444d);
--soft:light-dark(#59636e,#9198a1)}
body{font:15px/1.45 system-ui,sans-serif;max-width:72rem;margin:2rem auto;padding:0 1.2rem;
background:light-dark(#fff,#0d1117);color:light-dark(#1f2328,#e6edf3)}"""


def html_page(title: str, body: str, style: str = "") -> str:
    """Return a whole page. `body` and `style` are HTML and CSS; the title is escaped."""
    name = html.escape(title)
    return (
        '<!DOCTYPE html>\n<html lang="en"><head><meta charset="utf-8">'
        '<meta name="viewport" content="width=device-width,initial-scale=1">'
        f"<title>{name}</title><style>{STYLE}{style}</style></head>"
        f"<body><h1>{name}</h1>{body}</body></html>\n"
    )
