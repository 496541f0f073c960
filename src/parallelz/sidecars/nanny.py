"""The nanny: the process that starts a node of dask or Ray, and later ends all its processes.

It is a separate process, so that it can kill a sidecar whatever that is doing. A thread in the
sidecar would have to wait for code that holds the GIL.
"""

from __future__ import annotations

import contextlib
import math
import os
import pickle
import selectors
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from hmac import compare_digest
from types import FrameType

from parallelz.sidecars.program import Given
from parallelz.sidecars.start import Answer, Order
from parallelz.system.files.descriptors import allow_open_files
from parallelz.system.processes.commands import module_command
from parallelz.system.processes.descendants import find, wait_or_kill
from parallelz.system.processes.pids import process_started
from parallelz.system.processes.process_groups import lead_session, session_of
from parallelz.system.sockets import keep_alive

CHECK_PERIOD_S = 0.5  # whether the sidecar has exited
OWNER_WAIT_S = 60.0  # how long the head waits for its client
GREETING_TIMEOUT_S = 2.0
LINK_TIMEOUT_S = 10.0
END_GRACE_S = 3.0  # for a sidecar, before it is killed
SOCKET_DIRECTORY_BYTES_MAX = 30  # macOS allows 103, and Ray adds about 70
OWNER, FOLLOWER = b"o", b"f"


def greet(head: tuple[str, int], secret: bytes, role: bytes) -> socket.socket:
    """Connect to the head, and identify this process as the client or as another nanny."""
    link = socket.create_connection(head, LINK_TIMEOUT_S)
    link.sendall(secret + role)
    _keep_alive(link)
    return link


def _read_greeting(link: socket.socket, length: int) -> bytes:
    """Read the `length` bytes with which a new connection proves that it knows the secret.

    Return fewer after `GREETING_TIMEOUT_S`, so that a silent or slow stranger cannot block this
    process.
    """
    give_up_s = time.monotonic() + GREETING_TIMEOUT_S
    greeting = b""
    with contextlib.suppress(OSError):
        while len(greeting) < length:
            link.settimeout(max(give_up_s - time.monotonic(), 0.001))
            part = link.recv(length - len(greeting))
            if not part:
                break
            greeting += part
    return greeting


def _keep_alive(link: socket.socket) -> None:
    link.settimeout(None)
    keep_alive(link, idle_s=300, period_s=60, count=5)  # ten minutes in all


def wait_for_end(link: socket.socket, timeout_s: float) -> None:
    """Tell the process at the other end of `link` to end its node of dask or Ray, and wait.

    The request is that this end stops sending. The other end closes the connection when it
    exits. Close `link` then, or after `timeout_s`.
    """
    with contextlib.suppress(OSError):
        link.shutdown(socket.SHUT_WR)
        link.settimeout(max(timeout_s, 0.01))
        while link.recv(1):
            pass
    link.close()


class Nanny:
    """Watches one process of dask or Ray beside an engine, and notices when it must end.

    That is when the engines' supervisor exits or the client disconnects.
    """

    def __init__(self, order: Order) -> None:
        self._order = order
        self._selector = selectors.DefaultSelector()
        self._followers: list[socket.socket] = []
        self._listener: socket.socket | None = None
        self._owner_due_s = math.inf
        # The sidecar must end when one of these does.
        self._selector.register(order.alive_fd, selectors.EVENT_READ)
        if order.head is None:
            self._listener = socket.create_server((order.ip, 0))
            self._selector.register(self._listener, selectors.EVENT_READ)
            self.ip, port = self._listener.getsockname()[:2]
            self.head = self.ip, port
        else:
            self.head = order.head
            link = greet(order.head, order.secret, FOLLOWER)
            self._selector.register(link, selectors.EVENT_READ)
            self.ip = link.getsockname()[0]

    def watch(self, sidecar: subprocess.Popen[bytes]) -> None:
        """Watch a process of dask or Ray (`sidecar`); return when it must end or has ended."""
        assert sidecar.stdout is not None
        self._selector.register(sidecar.stdout, selectors.EVENT_READ)
        while sidecar.poll() is None and time.monotonic() < self._owner_due_s:
            for key, _ in self._selector.select(CHECK_PERIOD_S):
                source = key.fileobj
                if source is self._listener:
                    self._admit(self._listener)
                elif source is sidecar.stdout:
                    self._forward(sidecar.stdout.readline().decode().rstrip("\n"))
                    self._selector.unregister(source)
                elif isinstance(source, socket.socket) and source in self._followers:
                    self._followers.remove(source)
                    self._selector.unregister(source)
                else:
                    return

    def _forward(self, line: str) -> None:
        address, _, cause = line.partition(" ")
        if not line:
            cause = "it ended at once; see the log of the engine"
        _answer(Answer(address=address, head=self.head, error=cause))
        if self._listener is not None:
            self._owner_due_s = time.monotonic() + OWNER_WAIT_S

    def _admit(self, listener: socket.socket) -> None:
        """Accept a connection of the client or of another nanny; refuse all others.

        The peer must send the shared secret, because all nodes end when the client's connection
        closes, and a stranger must not be able to cause that.
        """
        link, _ = listener.accept()
        greeting = _read_greeting(link, len(self._order.secret) + 1)
        if compare_digest(greeting, self._order.secret + OWNER):
            self._owner_due_s = math.inf
        elif compare_digest(greeting, self._order.secret + FOLLOWER):
            self._followers.append(link)
        else:
            link.close()
            return
        _keep_alive(link)
        self._selector.register(link, selectors.EVENT_READ)

    def end_followers(self) -> None:
        """Tell the other nannies to end their nodes of dask or Ray, and wait for that.

        Call this before the head ends its own node, so that no worker outlives its scheduler.
        """
        give_up_s = time.monotonic() + 2 * END_GRACE_S
        for link in self._followers:
            with contextlib.suppress(OSError):
                link.shutdown(socket.SHUT_WR)
        for link in self._followers:
            wait_for_end(link, give_up_s - time.monotonic())


@contextlib.contextmanager
def running(order: Order, ip: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run a node of dask or Ray during a ``with`` block, and yield its process."""
    directory = socket_directory = tempfile.mkdtemp(prefix="parallelz-")
    if len(os.fsencode(directory)) > SOCKET_DIRECTORY_BYTES_MAX:  # as on every Mac
        socket_directory = tempfile.mkdtemp(prefix="parallelz-", dir="/tmp")
    sidecar = subprocess.Popen(
        module_command(order.module), stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    assert sidecar.stdin is not None
    given = Given(order.options, ip, order.memory_limit, directory, socket_directory)
    try:
        with contextlib.suppress(BrokenPipeError):
            sidecar.stdin.write(pickle.dumps(given))
            sidecar.stdin.flush()  # it stays open until the sidecar must end
        yield sidecar
    finally:
        with contextlib.suppress(BrokenPipeError):
            sidecar.stdin.close()
        with contextlib.suppress(subprocess.TimeoutExpired):
            sidecar.wait(END_GRACE_S)
        members = session_of(os.getpid(), process_started(os.getpid())).keys() - {os.getpid()}
        left = [*filter(None, map(find, members))]
        wait_or_kill(left, 0.0)  # waits for their end, too, which takes a while on a busy host
        sidecar.wait()
        for each in {directory, socket_directory}:
            shutil.rmtree(each, ignore_errors=True)


def _answer(answer: Answer) -> None:
    """Write the address of a new node of dask or Ray, or its error, to stdout.

    The process that has started this one reads that pipe until it closes. So afterwards, point
    stdout at stderr.
    """
    with contextlib.suppress(BrokenPipeError), open(1, "wb", closefd=False) as pipe:
        pipe.write(pickle.dumps(answer))
    os.dup2(2, 1)


def _stop(number: int, frame: FrameType | None) -> None:
    sys.exit(128 + number)


def main() -> None:
    """Start the node of dask or Ray that stdin describes, and end it when no longer needed."""
    order: Order = pickle.load(sys.stdin.buffer)
    lead_session()  # all processes of this session belong to the sidecar
    signal.signal(signal.SIGTERM, _stop)
    allow_open_files()  # each connection is one
    try:
        nanny = Nanny(order)
    except OSError as error:
        _answer(Answer(error=f"it cannot connect to {order.head or order.ip}: {error}"))
        return
    with running(order, nanny.ip) as sidecar:
        try:
            nanny.watch(sidecar)
        finally:
            nanny.end_followers()


if __name__ == "__main__":
    main()
    os._exit(0)  # The kernel closes its connections, so peers that wait for that find it gone.
