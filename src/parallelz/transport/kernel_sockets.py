"""The sockets of a Jupyter kernel: files in a directory that only its user can enter.

Windows has ports on loopback instead, as its other kernels do.
"""

from __future__ import annotations

import zmq
from zmq.eventloop.zmqstream import ZMQStream

from parallelz.system.sockets import HAS_UNIX_SOCKETS
from parallelz.transport.addresses import LOOPBACK

LINGER_MS = 200

# Frontends expect the address `ipc://PREFIX-NUMBER` for each channel.
_CHANNELS = {
    "shell": (1, zmq.ROUTER),
    "iopub": (2, zmq.PUB),
    "stdin": (3, zmq.ROUTER),
    "control": (4, zmq.ROUTER),
    "hb": (5, zmq.REP),
}


class KernelSockets:
    """The five sockets that Jupyter's protocol needs.

    Parameters
    ----------
    prefix
        How the paths of the socket files begin.

    Attributes
    ----------
    iopub, stdin
        The sockets that the kernel uses directly.
    """

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self._context = zmq.Context()  # closing it does not have to wait for the engine's own
        self._sockets: dict[str, zmq.Socket[bytes]] = {}
        self._ports: dict[str, int] = {}
        for name, (number, kind) in _CHANNELS.items():
            socket = self._sockets[name] = self._context.socket(kind)
            if HAS_UNIX_SOCKETS:
                socket.bind(f"ipc://{prefix}-{number}")
                self._ports[name] = number
            else:
                self._ports[name] = socket.bind_to_random_port(f"tcp://{LOOPBACK}")
        self.iopub, self.stdin = self._sockets["iopub"], self._sockets["stdin"]

    def stream(self, name: str) -> ZMQStream:
        """Wrap the socket of a Jupyter channel, such as ``"shell"``, in a `ZMQStream`.

        Its callbacks run in the event loop of the calling thread.
        """
        return ZMQStream(self._sockets[name])

    def echo_heartbeats(self) -> None:
        """Start sending each heartbeat of a Jupyter frontend straight back to it.

        A frontend that gets no echo takes the kernel for dead. The echoes are sent by the event
        loop of the calling thread, so that loop must keep running.
        """
        stream = self.stream("hb")
        stream.on_recv(stream.send_multipart)

    def connection_info(self, key: str) -> dict[str, object]:
        """Return the content of the file with which Jupyter frontends find this kernel.

        `key` is the secret with which the kernel and its frontends sign all messages.
        """
        ports = {f"{name}_port": number for name, number in self._ports.items()}
        return {
            **ports,
            "transport": "ipc" if HAS_UNIX_SOCKETS else "tcp",
            "ip": self._prefix if HAS_UNIX_SOCKETS else LOOPBACK,
            "key": key,
            "signature_scheme": "hmac-sha256",
            "kernel_name": "",
        }

    def close(self) -> None:
        """Close the sockets; what was sent may take `LINGER_MS` to leave."""
        self._context.destroy(linger=LINGER_MS)
