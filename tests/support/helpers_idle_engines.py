"""Many engines without processes, for what has to show or count them."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from parallelz import settings
from parallelz.protocol.connection import ConnectionInfo
from parallelz.protocol.messages import Goodbye
from parallelz.protocol.roles import ToEngine
from parallelz.system.files.descriptors import allow_open_files
from parallelz.transport.peer import PeerLink, PeerPoller
from parallelz.transport.security import read_connection_file
from parallelz.transport.sockets import Waker, new_session_id

TICK_S = 0.2


def engine_links(info: ConnectionInfo) -> list[PeerLink[ToEngine]]:
    """Return both links of a new engine."""
    session_id = new_session_id()
    return [
        PeerLink(info, name, "engine", ToEngine, session_id) for name in ("bulk", "control")
    ]


@contextlib.contextmanager
def idle_engines(profile_dir: Path, count: int) -> Iterator[None]:
    """Have engines join a running cluster that do nothing, not even the tasks they get."""
    info = read_connection_file(settings.connection_file(profile_dir, "", "engine"), "engine")
    allow_open_files()  # until the end of the test
    pairs = [engine_links(info) for _ in range(count)]
    links = [link for pair in pairs for link in pair]
    is_over = threading.Event()
    waker = Waker()

    def answer() -> None:
        poller = PeerPoller(*links, waker)
        while not is_over.is_set():
            poller.poll(TICK_S)
            for link in links:
                link.receive()
                link.tick(time.monotonic())
                link.flush()

    thread = threading.Thread(target=answer)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        waker.wake()
        thread.join()
        waker.close()
        for _, control in pairs:
            control.put(Goodbye("the test ends"))
            control.flush()
        for link in links:
            link.close(1.0)
