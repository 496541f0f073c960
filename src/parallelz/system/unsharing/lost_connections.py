"""Finds a connection of a kernel that its forks could neither share nor make again."""

from __future__ import annotations

import contextlib
import socket
from functools import lru_cache

from parallelz.system.memory.heap import tracked_instances
from parallelz.system.processes import descendants
from parallelz.system.processes.forks import open_descriptors
from parallelz.system.python.named_classes import imported, instances
from parallelz.system.unsharing.connections import connections_among
from parallelz.system.unsharing.descriptors import OpenDescriptor, channels_among
from parallelz.system.unsharing.kernel import sockets_of_kernel

_PROGRAM, _PIPE = "subprocess.Popen", "multiprocessing.connection.Connection"
_RECONNECTING = {
    "urllib3.connection.HTTPConnection": "sock",
    "httpcore._backends.sync.SyncStream": "_sock",
    "httpcore2._backends.sync.SyncStream": "_sock",
}
"""The connections in the pools of HTTP clients, with the attributes that have their sockets."""


def lost_connection(*, are_shared: bool, is_lazy: bool) -> str:
    """Describe such a socket or pipe, or return "".

    HTTP clients connect again, unless their connections `are_shared` with the forks. The
    forks of a map that `is_lazy` may live on, and keep a subprocess from the end of its input.
    """
    channels = channels_among(open_descriptors())
    sockets = [*connections_among(channels, []), *filter(_is_udp, channels)]
    outgoing = {each.fd for each in sockets} - {each.fd for each in sockets_of_kernel(channels)}
    if not (outgoing or descendants.may_have_child()):
        return ""
    inodes = frozenset(each.status.st_ino for each in channels)
    return _search_owners(frozenset(outgoing), inodes, are_shared=are_shared, is_lazy=is_lazy)


def _is_udp(channel: OpenDescriptor) -> bool:
    with contextlib.suppress(OSError), channel.socket_copy() as copy:
        kind = copy.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE)
        return kind == socket.SOCK_DGRAM and copy.family in (socket.AF_INET, socket.AF_INET6)
    return False


@lru_cache(maxsize=1)
def _search_owners(
    outgoing: frozenset[int], _inodes: object, *, are_shared: bool, is_lazy: bool
) -> str:
    """Search all objects. That is slow, so it is repeated only if a pipe or socket is new."""
    objects = tracked_instances(imported(_PROGRAM, _PIPE, *_RECONNECTING))
    for name, attribute in () if are_shared else _RECONNECTING.items():
        for each in instances(objects, name):
            with contextlib.suppress(AttributeError):  # it is not connected
                outgoing -= {getattr(each, attribute).fileno()}
    if outgoing:
        return "the kernel has an open connection"
    programs = map(vars, instances(objects, _PROGRAM))
    pipes = [each.get("stdin") for each in programs if is_lazy or each.get("stdout")]
    pipes += (each for each in instances(objects, _PIPE) if each.readable and each.writable)
    if any(each is not None and not each.closed for each in pipes):
        return "the kernel has a pipe to a subprocess"
    return ""
