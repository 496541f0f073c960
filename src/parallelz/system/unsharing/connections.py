"""Finds the program's sockets and pipes that forked workers must not share.

If two workers send queries over one database connection, each may read the other's answer.
"""

from __future__ import annotations

import contextlib
import io
import re
import socket
import traceback
from collections.abc import Iterable

from parallelz.system.python.named_classes import imported, instances
from parallelz.system.unsharing.descriptors import OpenDescriptor

_PROGRAM = "subprocess.Popen"
_LOCKS = (
    "multiprocessing.synchronize.Lock",
    "multiprocessing.synchronize.RLock",
    "multiprocessing.synchronize.Condition",
    "multiprocessing.managers.AcquirerProxy",
)
_SEMAPHORE = "multiprocessing.synchronize.Semaphore"
_OF_CONNECTIONS = re.compile(
    r"connect|broken ?pipe|socket|\bEOF|\bSSL|(Operational|Interface)Error", re.IGNORECASE
)

HINT = (
    "Workers cannot share the connections and pipes that your program has open, because they"
    " would get each other's answers. If the function needs one, connect inside the function;"
    " also create a pool of connections, such as SQLAlchemy's engine, there. If your tasks take"
    ' turns, context="fork" shares the connections.'
)

SHARED_WARNING = (
    "workers share your program's connections, because the function has a lock. Outside that"
    " lock, they get each other's answers. Connect only inside the function, or pass"
    ' context="fork" if every use of a connection holds the lock'
)


def kinds() -> tuple[type, ...]:
    """Return the classes of the program's objects that reveal its pipes and its locks."""
    return (io.FileIO, *imported(_PROGRAM, _SEMAPHORE, *_LOCKS))


def connections_among(
    descriptors: Iterable[OpenDescriptor], objects: list[object]
) -> list[OpenDescriptor]:
    """Return the descriptors that are connections to servers, or pipes to other programs.

    The pipes and queues of `multiprocessing` are left out, because they are made to be shared.
    """
    files = [each for each in instances(objects, "io.FileIO") if "r" in each.mode]
    # If a question got through, the program would later read its answer.
    programs = (each for each in instances(objects, _PROGRAM) if getattr(each, "stdout", None))
    files += (each.stdin for each in programs if each.stdin)
    pipes = set()
    for file in files:
        with contextlib.suppress(ValueError):  # it is closed
            pipes.add(file.fileno())
    return [
        each for each in descriptors if (each.is_pipe and each.fd in pipes) or _is_stream(each)
    ]


def _is_stream(file: OpenDescriptor) -> bool:
    """Return whether this is a connected stream socket, and not half of a nameless pair.

    A pair from `socketpair`, as `multiprocessing` uses, is meant to be shared.
    """
    with contextlib.suppress(OSError), file.socket_copy() as copy:  # it may not be connected
        kind = copy.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE)
        return kind == socket.SOCK_STREAM and bool(copy.getpeername() or copy.getsockname())
    return False


def has_process_lock(objects: list[object]) -> bool:
    """Return whether any of these objects is a lock that works between processes."""
    semaphores = instances(objects, _SEMAPHORE)
    return bool(instances(objects, *_LOCKS)) or any(
        each.get_value() == 1 for each in semaphores
    )


def may_be_about_connection(error: BaseException) -> bool:
    """Guess from its text whether an error is about a broken connection.

    The class does not tell, because each database driver has its own.
    """
    errors = filter(lambda each: each is not None, (error, error.__cause__, error.__context__))
    lines = (line for each in errors for line in traceback.format_exception_only(each))
    return any(map(_OF_CONNECTIONS.search, lines))
