"""Turns a pickled call into a message."""

from __future__ import annotations

import time
from collections.abc import Sequence

import msgspec

from parallelz.client.wire.outgoing import arguments
from parallelz.ids import EngineId, TaskId
from parallelz.protocol.envelope import Item
from parallelz.protocol.messages import SubmitDirect, SubmitTask, TaskOptions
from parallelz.serialize.functions.definitions import Definition
from parallelz.serialize.payload import Payload


def with_inputs(options: TaskOptions | None, call: arguments.Call) -> TaskOptions:
    """Add the inputs of a call to its options."""
    return msgspec.structs.replace(options or TaskOptions(), inputs=list(call.inputs))


def submit_message(
    task_id: TaskId,
    definition: Definition,
    now_s: float,
    payload: Payload,
    options: TaskOptions | None,
) -> Item:
    """Return the message that submits one balanced task."""
    data, buffers = payload
    message = SubmitTask(task_id, definition.digest, now_s, data, len(buffers), options)
    return (message, buffers)


def direct_message(
    number: int,
    engine_ids: Sequence[EngineId],
    definition: Definition,
    now_s: float,
    payload: Payload,
    options: TaskOptions | None,
) -> Item:
    """Return the message that submits one call to each of these engines."""
    data, buffers = payload
    digest, count = definition.digest, len(buffers)
    message = SubmitDirect(number, [*engine_ids], digest, now_s, data, count, options)
    return (message, buffers)


def unix_now_s() -> float:
    """Return the Unix time in whole microseconds, so that it equals its datetime."""
    return time.time_ns() // 1000 / 1e6  # `round` is much slower
