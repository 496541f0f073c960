"""Runs pyzmq's check of keys in a thread.

Its own `ThreadAuthenticator` waits through asyncio, whose loop on Windows needs tornado for it.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import uuid

import zmq
from zmq.auth.base import Authenticator


class BackgroundAuthenticator(Authenticator):
    """Checks the keys of peers that connect through ZeroMQ, in a thread of its own.

    It serves all sockets of its context between `start` and `stop`.
    """

    def start(self) -> None:
        """Start the thread that decides whether the key of a connecting peer is allowed."""
        super().start()
        self._stopping, stopped = self.context.socket(zmq.PAIR), self.context.socket(zmq.PAIR)
        self._stopping.bind(address := f"inproc://authenticator-{uuid.uuid4().hex}")
        stopped.connect(address)
        loop = asyncio.SelectorEventLoop()  # here, because later no file may be left for it
        self._thread = threading.Thread(
            target=self._serve, args=(loop, stopped), name="parallelz-keys", daemon=True
        )
        self._thread.start()

    def _serve(self, loop: asyncio.AbstractEventLoop, stopped: zmq.Socket[bytes]) -> None:
        with stopped, contextlib.closing(loop):
            while stopped not in zmq.select([self.zap_socket, stopped], [], [])[0]:
                loop.run_until_complete(
                    self.handle_zap_message(self.zap_socket.recv_multipart())
                )

    def stop(self) -> None:
        """End the thread that checks the keys of peers, and close its sockets."""
        if self._thread.is_alive():
            self._stopping.send(b"")
            self._thread.join()
        self._stopping.close(0)
        super().stop()
