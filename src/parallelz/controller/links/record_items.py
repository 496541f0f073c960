"""Records that wait to be sent to the recorder."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec

from parallelz.protocol.envelope import Buffer, Item
from parallelz.protocol.messages import StoreRecords


class Unencoded(NamedTuple):
    """A record that is encoded only when it is sent, so that no task has to wait for that."""

    function: Callable[..., msgspec.Raw]
    args: tuple[object, ...]
    frames: Sequence[Buffer] = ()  # of a slice; they travel beside the record

    def encode(self) -> msgspec.Raw:
        """Return the record."""
        return self.function(*self.args)


RecordItem = msgspec.Raw | Unencoded


def message_for(records: Sequence[RecordItem]) -> Item:
    """Return the message that sends records, and its frames."""
    raws = [each.encode() if isinstance(each, Unencoded) else each for each in records]
    frames = [frame for each in records if isinstance(each, Unencoded) for frame in each.frames]
    return StoreRecords(raws, len(frames)), frames
