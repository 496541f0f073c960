"""Sends the current span of OpenTelemetry with tasks, as the tag ``traceparent``."""

from __future__ import annotations

import sys

import msgspec

from parallelz.protocol.messages import TRACE_TAG, TaskOptions

API = "opentelemetry.trace"
"""Only a program that has imported this module can have a span."""

_last: tuple[TaskOptions | None, str, TaskOptions | None] = (None, "", None)


def with_trace(options: TaskOptions | None) -> TaskOptions | None:
    """Add the current span to the options of tasks, if there is one.

    Equal calls one after the other get the same object, so that they travel as one message.
    """
    api = sys.modules.get(API)
    if api is None:
        return options
    span = api.get_current_span().get_span_context()
    if not span.is_valid:
        return options
    global _last
    parent = f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"
    before, last_parent, made = _last
    if before is not options or last_parent != parent:
        known = options or TaskOptions()
        made = msgspec.structs.replace(known, tags={**known.tags, TRACE_TAG: parent})
        _last = (options, parent, made)
    return made
