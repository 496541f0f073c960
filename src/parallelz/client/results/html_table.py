"""Tables for notebooks and reports. They have no colours, so they suit every theme."""

from __future__ import annotations

import html
import re
from collections.abc import Container, Mapping, Sequence

ROWS_COUNT_MAX = 16
SHORT_LENGTH_MAX = 60  # reports give longer cells more room


def html_table(
    kind: str, text: str, rows: Sequence[Mapping[str, object]] = (), *, extra: str = ""
) -> str:
    """Return the HTML by which a notebook shows an object: a heading and a table.

    All strings except `extra` are escaped.
    """
    heading = f"<div><b>{html.escape(kind)}</b> {html.escape(text)}{extra}</div>"
    table = table_of(rows, ROWS_COUNT_MAX)
    # Jupyter aligns all cells to the right.
    return heading + re.sub("<t[hd]", r'\g<0> style="text-align:left"', table)


def table_of(
    rows: Sequence[Mapping[str, object]], count_max: int, blanks: Container[object] = ("",)
) -> str:
    """Return an HTML table of the first `count_max` rows, for a notebook or a report.

    A column whose values are all among `blanks` is left out. All strings are escaped.
    """
    shown = rows[:count_max]
    names = dict.fromkeys(name for row in shown for name in row)
    columns = [n for n in names if any(row.get(n, "") not in blanks for row in shown)]
    if not columns:
        return ""
    lines = [_line("th", columns)]
    lines += [_line("td", [row.get(name, "") for name in columns]) for row in shown]
    if len(rows) > len(shown):
        lines.append(_line("td", [f"and {len(rows) - len(shown):,} more"]))
    return f"<table>{''.join(lines)}</table>"


def _line(tag: str, cells: Sequence[object]) -> str:
    def cell(text: str) -> str:
        kind = " class=text" if len(text) > SHORT_LENGTH_MAX else ""
        return f"<{tag}{kind}>{html.escape(text)}</{tag}>"

    return f"<tr>{''.join(cell(str(each)) for each in cells)}</tr>"
