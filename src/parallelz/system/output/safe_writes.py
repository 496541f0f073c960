"""Writes that must not fail the user's call, such as those of notices."""

from __future__ import annotations

import contextlib

from parallelz.system.output import footer, streams


def write_safely(kind: str, text: str) -> None:
    """Write to a stream unless it is closed or cannot encode the text; results matter more."""
    with contextlib.suppress(OSError, ValueError), footer.hidden():
        streams.write(kind, text)
