"""Lets the history of a cluster record the seed of tasks."""

from __future__ import annotations

import msgspec

from parallelz.protocol.messages import TaskOptions
from parallelz.protocol.tags import SEED_TAG
from parallelz.seeds.streams import Streams


def with_seed_tag(options: TaskOptions | None, streams: Streams) -> TaskOptions:
    """Return the task options with the seed of `streams` added as a tag.

    Repeated calls with the same `options` return the same object, which lets their tasks travel
    in one message. Raise ValueError if the user has given that tag another value.
    """
    last = streams.last_recorded
    if last is None or last[0] is not options:
        known = options or TaskOptions()
        tags = {SEED_TAG: streams.tag, **known.tags}
        if tags[SEED_TAG] != streams.tag:
            raise ValueError(
                f"the history records seed={streams.seed} as the tag {SEED_TAG!r}, which you"
                f" have set to {tags[SEED_TAG]!r}. Give your tag another name"
            )
        last = streams.last_recorded = options, msgspec.structs.replace(known, tags=tags)
    return last[1]
