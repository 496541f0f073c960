"""Warns the user when the controller has been unreachable for a while."""

from __future__ import annotations

import math
from collections.abc import MutableSequence

NOTICE_S = 5.0


class OutageNotice:
    """Measures how long the controller has been missed, and adds one notice each time.

    The time counts from the first check that finds the controller unreachable. The previous
    check may be a minute ago, because an idle client sleeps.

    Parameters
    ----------
    notices
        Where to add messages for the user.
    """

    def __init__(self, notices: MutableSequence[str]) -> None:
        self._notices = notices
        self._was_there = False
        self._since_s = math.inf  # inf: it is connected, or the user was warned

    def update(self, now_s: float, *, is_there: bool) -> None:
        """Record whether the controller is connected now."""
        if is_there:
            self._was_there = True
            self._since_s = math.inf
        elif self._was_there:
            self._was_there = False
            self._since_s = now_s
        elif now_s - self._since_s >= NOTICE_S:
            self._since_s = math.inf
            self._notices.append(
                f"the controller has not answered for {NOTICE_S:g} s: engines go on with their"
                " tasks, and you get the results when the controller is back"
            )
