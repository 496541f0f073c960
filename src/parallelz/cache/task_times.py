"""The records that say how long tasks have run. Each follows the results that it is about.

It has their keys, and then a float for each. No lookup reads these records.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence

from parallelz.cache.log_files import AUXILIARY, Stored
from parallelz.structures.key_table import KEY_BYTES

TIMES = b"\0sec" + AUXILIARY
"""The end of the keys of these records."""

_FLOAT_BYTES = 4


def record_of_times(keys: Sequence[bytes], seconds: Sequence[float]) -> tuple[bytes, Stored]:
    """Return the record for the results with these keys, together with its own key."""
    data = b"".join(keys) + struct.pack(f"<{len(keys)}f", *seconds)
    return keys[0][: -len(TIMES)] + TIMES, (data, ())


def times_in(data: bytes) -> Mapping[bytes, float]:
    """Return the seconds in a record, by the keys of the results."""
    count = len(data) // (KEY_BYTES + _FLOAT_BYTES)
    keys = (data[k : k + KEY_BYTES] for k in range(0, count * KEY_BYTES, KEY_BYTES))
    return dict(
        zip(keys, struct.unpack_from(f"<{count}f", data, count * KEY_BYTES), strict=True)
    )
