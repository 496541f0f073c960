"""The time zone of this process."""

from __future__ import annotations

import sys
import time

Zone = tuple[int, int, tuple[str, str]]


def time_zone() -> Zone:
    """Return the offsets and names of the time zone that is in effect in this process."""
    return time.timezone, time.altzone, time.tzname


def follow_zone(zone: Zone) -> None:
    """Read the variable ``TZ`` again, unless `zone` is in effect. Windows cannot do that."""
    if zone != time_zone() and sys.platform != "win32":
        time.tzset()
