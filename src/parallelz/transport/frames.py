"""Large frames cross the network in pieces, which only the final reader joins.

A piece of the maximum size is continued by the next one, which is empty if nothing is left. So
no header is needed, and the sender does not copy its buffers. This has three uses:

* Heartbeats pass between the pieces. On a slow network a heartbeat that had to wait for a whole
  array would come too late.
* A stranger who has not shown a key can make libzmq hold one piece at most.
* The controller forwards each piece as the libzmq message that it received, without a copy, to
  any number of peers.
"""

from __future__ import annotations

import atexit
import functools
import struct
from collections.abc import Iterator, Sequence

import zmq

from parallelz.protocol.buffers import PIECE_BYTES_MAX, Frame, Pieces, WireFrame, size_of
from parallelz.protocol.connection import Heartbeat
from parallelz.system.python.last_exit_hook import call_after_exit_hooks
from parallelz.transport.sockets import new_socket

ENCRYPTION_BYTES_MAX = 1024  # CURVE adds much less than this to a piece
MESSAGE_BYTES_MAX = PIECE_BYTES_MAX + ENCRYPTION_BYTES_MAX
"""libzmq closes a connection that sends a larger frame."""

# Plain integers, because arithmetic with enum members is several times slower.
NO_WAIT = int(zmq.NOBLOCK)
_POLLIN = int(zmq.POLLIN)
_MORE = int(zmq.SNDMORE)


def has_arrivals(socket: zmq.Socket[bytes]) -> bool:
    """Return whether a message is waiting on a ZeroMQ socket, without receiving it.

    This is cheaper than a failed `recv`.
    """
    return bool(int(socket.getsockopt(zmq.EVENTS)) & _POLLIN)


def read_monitor(monitor: zmq.Socket[bytes]) -> Iterator[tuple[int, int, str]]:
    """Yield the events of a monitor socket: event, value (often a file descriptor), address.

    pyzmq's own parser imports asyncio, which would take a sixth of a process's start-up time.
    zmq_socket_monitor(3) describes the format.
    """
    while has_arrivals(monitor):
        packed, address = monitor.recv_multipart(NO_WAIT)
        event, value = struct.unpack("=Hi", packed)
        yield event, value, address.decode()


def link_socket(kind: int, heartbeat: Heartbeat) -> zmq.Socket[bytes]:
    """Return a ZeroMQ socket of this `kind` for connecting the controller and its peers.

    It sends heartbeats, so that a dead connection is noticed. It limits the size of a frame,
    but not its queues, because senders limit their unacknowledged data themselves.
    """
    socket = new_socket(kind)
    socket.linger = 0
    socket.sndhwm = socket.rcvhwm = 0  # credit and `LinkEnd.has_room` bound the queues
    socket.maxmsgsize = MESSAGE_BYTES_MAX
    socket.heartbeat_ivl = round(heartbeat.period_s * 1000)
    socket.heartbeat_timeout = round(heartbeat.timeout_s * 1000)
    return socket


@functools.cache
def allow_sending_at_exit() -> None:
    """Let all exit hooks send without a copy: those of clients, and the program's own.

    pyzmq's exit handler ends its thread for buffers that were not copied. Sending then fails,
    or aborts the process. So this moves that handler to the very end.
    """
    from zmq.utils.garbage import gc  # which registers the handler

    if handler := getattr(gc, "_atexit", None):  # a private name
        atexit.unregister(handler)
        call_after_exit_hooks(handler)


def send_frames(socket: zmq.Socket[bytes], frames: Sequence[WireFrame], flags: int = 0) -> None:
    """Send `frames` as one multipart ZeroMQ message, without copying large buffers."""
    last = len(frames) - 1
    for place, frame in enumerate(frames):
        part_flags = flags | _MORE if place < last else flags
        if isinstance(frame, bytes) and len(frame) < PIECE_BYTES_MAX:
            # Sending without a copy costs a switch to the thread that frees the buffer.
            socket.send(frame, part_flags)
        elif size_of(frame) < PIECE_BYTES_MAX and not isinstance(frame, Pieces):
            socket.send(frame, part_flags, copy=False)
        else:
            *pieces, final = as_messages(frame)
            for piece in pieces:
                socket.send(piece, flags | _MORE, copy=False)
            socket.send(final, part_flags, copy=False)


def receive_frames(
    socket: zmq.Socket[bytes], frame: zmq.Frame
) -> tuple[Frame, list[WireFrame]]:
    """Return the first frame, joined, and the other frames of the message that `frame` begins.

    This does not wait: libzmq hands over a message only when it has received all of it.
    """
    buffer: Frame = frame.buffer
    if not frame.more:
        return buffer, []
    frames: list[WireFrame] = []
    pieces: list[Frame] = []
    while True:
        if len(buffer) == PIECE_BYTES_MAX:
            pieces.append(buffer)
        elif pieces:
            frames.append(Pieces([*pieces, buffer]))
            pieces = []
        else:
            frames.append(buffer)
        if not socket.rcvmore:
            break
        buffer = socket.recv(NO_WAIT, copy=False).buffer
    if pieces:  # the end is missing; the decoder will reject it
        frames.append(Pieces([*pieces, b""]))
    first, *others = frames
    return first.view() if isinstance(first, Pieces) else first, others


def as_messages(frame: WireFrame) -> Iterator[Frame | zmq.Frame]:
    """Cut a large frame into pieces for ZeroMQ to send, without copying its bytes.

    Pieces that were received from ZeroMQ are passed on as they are.
    """
    if isinstance(frame, Pieces):
        for piece in frame.pieces:
            owner = piece.obj if isinstance(piece, memoryview) else None
            yield owner if isinstance(owner, zmq.Frame) else piece
        return
    view = memoryview(frame).cast("B")
    # The `+ 1` adds an empty piece after a last one of the maximum size.
    for start in range(0, view.nbytes + 1, PIECE_BYTES_MAX):
        yield view[start : start + PIECE_BYTES_MAX]
