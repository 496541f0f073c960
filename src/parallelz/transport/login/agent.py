"""The far end of a login: it calls functions for the user's program, and keeps no state."""

from __future__ import annotations

import contextlib
import inspect
import os
import pkgutil
import socket
from typing import IO

import msgspec

from parallelz.transport.login.calls import Call, Reply, encode
from parallelz.transport.login.multiplexer import Multiplexer, Stream


def main(incoming: IO[bytes], outgoing: IO[bytes]) -> None:
    """Run the agent, which serves a remote program's function calls over an SSH login.

    Each call runs in its own thread. When the login ends, this exits the process.
    """
    Multiplexer(incoming, outgoing, answer).run()
    os._exit(0)  # other threads may still be in calls that nobody waits for


def answer(stream: Stream) -> None:
    """Carry out the function call that arrives on `stream`, and send back its result or error.

    The items of a generator are sent one by one. If the function returns a socket, its bytes
    are relayed in both directions.
    """
    with contextlib.closing(stream):
        try:
            call = msgspec.msgpack.decode(stream.receive(), type=Call)
            result = pkgutil.resolve_name(call.function)(*call.arguments)
            if isinstance(result, socket.socket):
                with result, contextlib.suppress(OSError):
                    stream.send(encode(Reply()))
                    stream.relay(result)
            elif inspect.isgenerator(result):
                for item in result:
                    stream.send(encode(Reply(item, is_last=False)))
                stream.send(encode(Reply()))
            else:
                stream.send(encode(Reply(result)))
        except Exception as error:  # noqa: BLE001 - the caller raises it
            stream.send(encode(Reply.of_error(error)))
