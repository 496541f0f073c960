"""A fake of ``kubectl port-forward``; all other commands go to the real `kubectl`.

The real one needs a kubelet that joins the network of a pod. Here, pods have an address of this
host, so the fake connects to that.
"""

from __future__ import annotations

import os
import re
import socketserver
import subprocess
import sys
import threading
from socket import SHUT_WR, create_connection, socket


def copy(source: socket, target: socket) -> None:
    """Copy what arrives until one end closes."""
    try:
        while data := source.recv(65536):
            target.sendall(data)
        target.shutdown(SHUT_WR)
    except OSError:
        return


def main(kubectl: str, arguments: list[str]) -> None:
    """Run one command."""
    if "port-forward" not in arguments:
        os.execv(kubectl, [kubectl, *arguments])
    job, ports = (
        re.search(rf"\s{what}", " ".join(arguments)) for what in (r"job/(\S+)", r"(\d+):(\d+)")
    )
    assert job is not None
    assert ports is not None
    selector = f"--selector=batch.kubernetes.io/job-name={job[1]}"
    output = "--output=jsonpath={.items[0].status.podIP}"
    address = subprocess.check_output([kubectl, "get", "pods", selector, output], text=True)

    class Forward(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            try:
                pod = create_connection((address, int(ports[2])))
            except OSError:
                return
            with pod:
                threading.Thread(target=copy, args=(pod, self.request), daemon=True).start()
                copy(self.request, pod)

    socketserver.ThreadingTCPServer.allow_reuse_address = True
    socketserver.ThreadingTCPServer.daemon_threads = True
    with socketserver.ThreadingTCPServer(("127.0.0.1", int(ports[1])), Forward) as server:
        server.serve_forever()


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
