"""Draws what engines did as a small picture: a row per engine, a column per moment.

Its size does not depend on the number of tasks. It is transparent where nothing ran, so it
suits every background.
"""

from __future__ import annotations

import base64
import struct
import zlib
from collections.abc import Mapping

from parallelz.client.performance.past_run import PastRun
from parallelz.protocol.states import is_failure

COLUMNS_COUNT = 1000
COLORS = (
    *("#4c8fd9", "#35a98c", "#9a7bd8", "#93a83f"),
    *("#45b8d1", "#c78cc4", "#5d6cc4", "#a38c6d"),
)
"""The colours of functions, here and in the dashboard. They suit light and dark themes."""

OTHERS = "#8d96a0"
"""The colour of functions that have none of their own."""

FAILED_COLOR = "#e0453c"
"""The colour of failures. Nothing else is red."""

FAILED_COLUMNS_MIN = 3  # so that a short task is visible


def colors_of(run: PastRun) -> dict[str, str]:
    """Return a colour for each function that took much time in a run, for its timeline.

    There are only a few colours, so the functions with the most time get them, in the order of
    their starts. The dashboard has the same rule, in which a function keeps its colour while
    the run goes on.
    """
    spent: dict[str, float] = {}  # in the order of their starts, as the tasks are
    for task in run.tasks:
        spent[task.function] = spent.get(task.function, 0.0) + task.ran_s
    longest = sorted(spent, key=spent.__getitem__, reverse=True)[: len(COLORS)]
    return dict(zip(filter(longest.__contains__, spent), COLORS, strict=False))


def picture_of(run: PastRun, colors: Mapping[str, str]) -> str:
    """Draw the timeline of a performance report, and return it as a data URL of a PNG.

    It has a row of pixels for each engine, and a column for each moment. A pixel has the
    colour, from `colors`, of the function that ran longest in it, and is paler if the engine
    was idle for a part of it. Failed tasks are drawn over all others.
    """
    column_s = (run.end_s - run.start_s) / COLUMNS_COUNT or 1.0
    rows: dict[object, list[dict[str, float]]] = {
        engine: [{} for _ in range(COLUMNS_COUNT)] for engine in run.engines
    }
    for task in run.tasks:
        row = rows[task.engine]
        begin = (task.started_s - run.start_s) / column_s
        end = (task.completed_s - run.start_s) / column_s
        color = colors.get(task.function, OTHERS)
        if 0 <= (column := int(begin)) == int(end) < COLUMNS_COUNT:  # most of a long map
            row[column][color] = row[column].get(color, 0.0) + end - begin
            continue
        for column in range(max(int(begin), 0), min(int(end) + 1, COLUMNS_COUNT)):
            share = min(end, column + 1) - max(begin, column)
            row[column][color] = row[column].get(color, 0.0) + share
    for task in run.tasks if run.failures else ():
        if is_failure(task.status):
            first = int((task.started_s - run.start_s) / column_s)
            first = max(min(first, COLUMNS_COUNT - FAILED_COLUMNS_MIN), 0)
            last = max(
                int((task.completed_s - run.start_s) / column_s), first + FAILED_COLUMNS_MIN
            )
            for column in range(first, min(last, COLUMNS_COUNT)):
                rows[task.engine][column] = {FAILED_COLOR: 1.0}
    lines = b"".join(b"\0" + b"".join(map(_pixel, row)) for row in rows.values())
    return "data:image/png;base64," + base64.b64encode(_png(lines, len(rows))).decode()


def _pixel(shares: Mapping[str, float]) -> bytes:
    if not shares:
        return bytes(4)
    color = max(shares, key=shares.__getitem__)
    opacity = 0.25 + 0.75 * min(sum(shares.values()), 1.0)
    return bytes.fromhex(color[1:]) + bytes([round(255 * opacity)])


def _png(lines: bytes, height: int) -> bytes:
    header = struct.pack(">IIBBBBB", COLUMNS_COUNT, height, 8, 6, 0, 0, 0)
    parts = ((b"IHDR", header), (b"IDAT", zlib.compress(lines, 9)), (b"IEND", b""))
    return b"\x89PNG\r\n\x1a\n" + b"".join(
        struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))
        for kind, data in parts
    )
