"""Work that each engine would repeat at its start, done once before they are forked."""

from __future__ import annotations

import gc
import importlib

import msgspec

from parallelz.protocol.connection import ConnectionInfo
from parallelz.protocol.envelope import Envelope
from parallelz.protocol.roles import ToEngine
from parallelz.system.calls import find_malloc_trim
from parallelz.transport.endpoint import endpoint_for
from parallelz.transport.sockets import peer_info


def warm_up(info: ConnectionInfo) -> None:
    """Import modules and fill caches that every engine needs, before the engines are forked.

    The engines inherit this work from the supervisor, so they start faster and share its
    memory. `info` tells which transport to the controller they will need.
    """
    importlib.import_module("parallelz.engine.tasks.builtin_tasks")
    if not endpoint_for(info).unix_socket_path:
        importlib.import_module("parallelz.transport.zmq_client")
    msgspec.msgpack.Decoder(Envelope[ToEngine])  # inspects the annotations of all messages
    find_malloc_trim()  # imports ctypes
    peer_info()  # compiles patterns
    gc.freeze()  # otherwise each engine's collector would copy these pages
