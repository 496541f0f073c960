"""Waits for what a client tells whoever waits for a result."""

from __future__ import annotations

import re
import time
import warnings

from parallelz import AsyncResult

TIMEOUT_S = 60


def wait_until_warned(result: AsyncResult, match: str) -> None:
    """Wait for a result that cannot come yet, until a warning matches."""
    give_up_s = time.monotonic() + TIMEOUT_S
    with warnings.catch_warnings(record=True) as told:
        warnings.simplefilter("always")
        while not any(re.search(match, str(each.message)) for each in told):
            assert time.monotonic() < give_up_s, f"no warning matches {match!r}: {told}"
            assert not result.wait(0.1)
