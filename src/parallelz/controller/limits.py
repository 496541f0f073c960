"""How long a controller waits for other processes, and how much it keeps in memory."""

from __future__ import annotations

from typing import Annotated

import msgspec

from parallelz.options.option import Option
from parallelz.options.values import to_count, to_grace, to_seconds


class ControllerLimits(msgspec.Struct, frozen=True, omit_defaults=True):
    """How long a controller waits for processes it cannot reach, and how much it keeps."""

    away_grace_s: Annotated[
        float,
        Option(
            "seconds after which the controller gives up an engine on another host that it no"
            " longer hears from. The engine's tasks end with EngineError or run again",
            to_grace,
        ),
    ] = 15.0
    client_grace_s: Annotated[
        float,
        Option(
            "seconds after which the controller gives up a client that it no longer hears from."
            " The client's tasks continue, and the history keeps their results",
            to_grace,
        ),
    ] = 60.0
    held_grace_s: Annotated[
        float,
        Option(
            "seconds for which other hosts go on holding the large results of a client that the"
            " controller has given up, in case it returns. Those of a client that has certainly"
            " ended are freed at once",
            to_grace,
        ),
    ] = 3600.0
    unrecorded_s: Annotated[
        float,
        Option(
            "seconds after which tasks continue without the history if nothing can be written"
            " to it",
            to_seconds,
        ),
    ] = 10.0
    unrecorded_bytes_max: Annotated[
        int,
        Option(
            "bytes that may wait to be written to the history; the controller does not record"
            " what exceeds this",
            to_count,
        ),
    ] = 512 * 1024 * 1024
    peer_bytes_max: Annotated[
        int,
        Option(
            "bytes that the controller holds of each client's arguments and of each engine's"
            " results, not counting shared memory. The rest waits at its sender. A single call"
            " or result may exceed the limit",
            to_count,
        ),
    ] = 4 * 1024 * 1024 * 1024
    left_arguments_bytes_max: Annotated[
        int,
        Option(
            "bytes on disk for arguments over 1 MiB of programs that have ended before their"
            " tasks, so that these tasks outlive the controller. Each file is removed when its"
            " tasks have ended",
            to_count,
        ),
    ] = 4 * 1024 * 1024 * 1024


USUAL_LIMITS = ControllerLimits()
