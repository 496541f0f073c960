"""Asks engines what they are doing, and their supervisors if they do not answer."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

import msgspec
from msgspec.structs import replace

from parallelz.client.wire.connection import Connection
from parallelz.ids import EngineId
from parallelz.ipython_shell import name_of_cell
from parallelz.protocol.answers import Stacks, content_of
from parallelz.protocol.messages import AskStacks

TIMEOUT_S = 1.0  # after this, the supervisor is asked for the engine's stack
OUTSIDE_TIMEOUT_S = 5.0
SILENT = "neither the engine nor its supervisor answers; is its host out of reach?"


def request_stacks(
    connection: Connection, engine_ids: Sequence[EngineId], seconds: float = 0.0
) -> dict[EngineId, Stacks]:
    """Return what engines are doing.

    Parameters
    ----------
    seconds
        How long to sample them. 0: take one snapshot.
    """
    asked = {each: _ask(connection, each, seconds) for each in engine_ids}
    try:
        connection.wait(partial(_have_replied, connection, asked), seconds + TIMEOUT_S)
        silent = [each for each in engine_ids if not connection.has_reply(asked[each])]
        again = {each: _ask(connection, each, from_outside=True) for each in silent}
        try:
            connection.wait(partial(_have_replied, connection, again), OUTSIDE_TIMEOUT_S)
            # An engine may have answered after all.
            inside, outside = _taken(connection, asked), _taken(connection, again)
        finally:
            _give_up(connection, again)
    finally:
        _give_up(connection, asked)
    unknown = Stacks([], [], remark=SILENT)
    return {each: inside.get(each) or outside.get(each) or unknown for each in engine_ids}


def _ask(
    connection: Connection,
    engine_id: EngineId,
    seconds: float = 0.0,
    *,
    from_outside: bool = False,
) -> int:
    return connection.ask(lambda number: AskStacks(number, engine_id, seconds, from_outside))


def _have_replied(connection: Connection, asked: Mapping[EngineId, int]) -> bool:
    return all(map(connection.has_reply, asked.values()))


def _taken(connection: Connection, asked: Mapping[EngineId, int]) -> dict[EngineId, Stacks]:
    found = {}
    for engine_id, request_id in asked.items():
        if connection.has_reply(request_id):
            reply, buffers = connection.take_reply(request_id)
            found[engine_id] = (
                _with_cells(msgspec.msgpack.decode(content_of(reply, buffers), type=Stacks))
                if reply.error is None
                else Stacks([], [], remark=reply.error.evalue)
            )
    return found


def _with_cells(stacks: Stacks) -> Stacks:
    """Name the cells of a notebook as tracebacks do, and not by their temporary files."""
    frames = [replace(frame, file=name_of_cell(frame.file)) for frame in stacks.frames]
    return replace(stacks, frames=frames)


def _give_up(connection: Connection, asked: Mapping[EngineId, int]) -> None:
    for request_id in asked.values():
        connection.drop_reply(request_id)
