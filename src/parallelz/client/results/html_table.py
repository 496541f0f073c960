"""Small tables for notebooks. They have no colours of their own, so they suit every theme."""

from __future__ import annotations

import html
from collections.abc import Mapping, Sequence

ROWS_COUNT_MAX = 16


def html_table(
    kind: str, text: str, rows: Sequence[Mapping[str, object]] = (), *, extra: str = ""
) -> str:
    """Return HTML with a heading and a table. All strings are escaped.

    Parameters
    ----------
    kind, text
        The heading; `kind` is bold.
    rows
        The cells of each row by column. A column without any text is left out, and so are rows
        after the first `ROWS_COUNT_MAX`.
    extra
        HTML that follows the heading.
    """
    heading = f"<div><b>{html.escape(kind)}</b> {html.escape(text)}{extra}</div>"
    shown = rows[:ROWS_COUNT_MAX]
    names = dict.fromkeys(name for row in shown for name in row)
    columns = [name for name in names if any(str(row.get(name, "")) for row in shown)]
    if not columns:
        return heading
    lines = [_line("th", columns)]
    lines += [_line("td", [row.get(name, "") for name in columns]) for row in shown]
    if len(rows) > len(shown):
        lines.append(_line("td", [f"and {len(rows) - len(shown):,} more"]))
    return f"{heading}<table>{''.join(lines)}</table>"


def _line(tag: str, cells: Sequence[object]) -> str:
    start = f'<{tag} style="text-align:left">'  # Jupyter aligns all cells to the right
    return f"<tr>{''.join(f'{start}{html.escape(str(cell))}</{tag}>' for cell in cells)}</tr>"
