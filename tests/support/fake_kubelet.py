"""A fake kubelet: a node of a real Kubernetes that runs containers as processes of this host.

It does what engines can notice of a kubelet. It creates Secrets as files, starts the command
of each pod that is bound to its node, reports states and exit codes, serves logs, ends pods
that are deleted, and ends all processes of a container with the first one.

It differs in this: there is no isolation, and each pod has the address of this host. Every
image has the programs beside this Python, except that those whose name begins with
``missing/`` cannot be pulled. In commands, the path of a mounted Secret is replaced by that of
its files. Probes, limits, other volumes and further containers are ignored.
"""

from __future__ import annotations

import argparse
import base64
import http.client
import http.server
import json
import os
import re
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
import urllib.parse
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

PERIOD_S = 0.1
MARK = "FAKE_KUBELET_POD"
ADDRESS = "127.0.0.2"  # of pods; clients do not look for them at the usual one
SECRETS_PERIOD_S = 1.0
ANY_CERTIFICATE = ssl._create_unverified_context()

Object = Mapping[str, Any]


class API:
    """The API server."""

    def __init__(self, server: str, token: str) -> None:
        # One for all requests, because handshakes would keep a tenth of a core busy.
        address = urllib.parse.urlsplit(server).netloc
        self._connection = http.client.HTTPSConnection(address, context=ANY_CERTIFICATE)
        self._token = token

    def ask(
        self, method: str, path: str, body: object = None, kind: str = "application/json"
    ) -> dict[str, Any]:
        """Send a request; return the answer, or {} if there is no such object."""
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        self._connection.request(
            method, path, None if body is None else json.dumps(body), headers
        )
        answer = self._connection.getresponse()
        text = answer.read().decode()
        if answer.status in (404, 409):
            return {}
        if answer.status >= 400:
            raise RuntimeError(f"{method} {path}: {text}")
        return dict(json.loads(text))

    def patch_status(self, path: str, status: object) -> None:
        """Change parts of the status of an object."""
        kind = "application/strategic-merge-patch+json"
        self.ask("PATCH", f"{path}/status", {"status": status}, kind)


class Pod:
    """One pod of this node."""

    def __init__(self, api: API, described: Object, directory: Path) -> None:
        self._api = api
        meta = described["metadata"]
        self._uid = meta["uid"]
        self._path = f"/api/v1/namespaces/{meta['namespace']}/pods/{meta['name']}"
        self._namespace = meta["namespace"]
        self._meta = meta
        self._spec = described["spec"]
        self._container = self._spec["containers"][0]
        self._directory = directory / self._uid
        self.log = self._directory / "log"
        self._process: subprocess.Popen[bytes] | None = None
        self._waits_for = ""
        self._kill_s = 0.0  # 0: it was not told to end
        self._has_ended = False
        self._is_ready = False
        self._secrets_due_s = 0.0

    def update(self, described: Object) -> None:
        """Do what is due, after the API server has described the pod again."""
        if self._has_ended:
            self._forget(described)
            return
        is_deleted = "deletionTimestamp" in described["metadata"]
        if self._process is None and not is_deleted:
            self._start()
        elif self._process is None:
            self._has_ended = True
        elif (code := self._process.poll()) is not None:
            self.kill()
            self._is_ready = False
            code = code if code >= 0 else 128 - code
            reason = "Error" if code else "Completed"
            state = {"terminated": {"exitCode": code, "reason": reason, "finishedAt": now()}}
            self._tell("Failed" if code else "Succeeded", state)
            self._has_ended = True
        elif is_deleted and not self._kill_s:
            self._process.terminate()
            grace_s = described["metadata"]["deletionGracePeriodSeconds"]
            self._kill_s = time.monotonic() + grace_s
        elif is_deleted and time.monotonic() > self._kill_s:
            self._process.kill()
        else:
            self._keep_up()

    def _keep_up(self) -> None:
        if not self._is_ready and self._answers():
            self._is_ready = True
            self._tell("Running", {"running": {}})
        if time.monotonic() > self._secrets_due_s:
            self._secrets_due_s = time.monotonic() + SECRETS_PERIOD_S
            self._write_secrets()

    def _answers(self) -> bool:
        probe = self._container.get("readinessProbe")
        if probe is None:
            return True
        try:
            socket.create_connection((ADDRESS, probe["tcpSocket"]["port"]), 1.0).close()
        except OSError:
            return False
        return True

    def _write_secrets(self) -> dict[str, Path] | None:
        """Write the mounted Secrets; return their directories, or None if one is missing."""
        mounted: dict[str, Path] = {}
        for volume in self._spec.get("volumes", ()):
            if "secret" in volume:
                files = self._write_secret(volume["secret"])
                if files is None:
                    return None
                mounted[volume["name"]] = files
        return mounted

    def _forget(self, described: Object) -> None:
        if "deletionTimestamp" in described["metadata"]:
            grace = {"gracePeriodSeconds": 0, "preconditions": {"uid": self._uid}}
            self._api.ask("DELETE", self._path, grace)

    def _start(self) -> None:
        image = self._container["image"]
        if image.startswith("missing/"):
            self._wait("ImagePullBackOff", f'Back-off pulling image "{image}"')
            return
        mounted = self._write_secrets()
        if mounted is None:  # a real one tries again, too
            self._wait("ContainerCreating", "")
            return
        words = [*self._container.get("command", ()), *self._container.get("args", ())]
        words = [word.replace("$$", "$") for word in words]  # see `Container` in the API
        for mount in self._container.get("volumeMounts", ()):
            if mount["name"] in mounted:
                there, here = mount["mountPath"], str(mounted[mount["name"]])
                words = [word.replace(there, here) for word in words]
        self._directory.mkdir(parents=True, exist_ok=True)
        with self.log.open("ab") as log:
            try:
                self._process = subprocess.Popen(
                    words,
                    env=self._variables(),
                    cwd=self._container.get("workingDir", self._directory),
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    start_new_session=True,
                )
            except OSError as error:
                reason = {"exitCode": 128, "reason": "StartError", "message": str(error)}
                self._tell("Failed", {"terminated": reason})
                self._has_ended = True
                return
        self._tell("Running", {"running": {"startedAt": now()}})

    def _write_secret(self, wanted: Object) -> Path | None:
        path = f"/api/v1/namespaces/{self._namespace}/secrets/{wanted['secretName']}"
        secret = self._api.ask("GET", path)
        directory = self._directory / wanted["secretName"]
        directory.mkdir(parents=True, exist_ok=True)
        if not secret:
            return None
        for name, data in secret["data"].items():
            file, content = directory / name, base64.b64decode(data)
            if not file.exists() or file.read_bytes() != content:
                file.unlink(missing_ok=True)
                file.write_bytes(content)
                file.chmod(wanted["defaultMode"])
        return directory

    def _variables(self) -> dict[str, str]:
        own = ("HOME", "TMPDIR", "PARALLELZ_SHARED_MEMORY_DIR")
        variables = {
            MARK: self._uid,
            "HOSTNAME": self._spec.get("hostname", self._meta["name"]),
        }
        variables |= dict.fromkeys(own, str(self._directory))
        variables["PATH"] = f"{Path(sys.executable).parent}:/usr/bin:/bin"
        for each in self._container.get("env", ()):
            variables[each["name"]] = each.get("value") or self._field(each["valueFrom"])
        return variables

    def _field(self, source: Object) -> str:
        found = re.fullmatch(r"metadata\.(\w+)\['(.+)'\]", source["fieldRef"]["fieldPath"])
        assert found, source
        return str(self._meta[found[1]][found[2]])

    def _wait(self, reason: str, message: str) -> None:
        if self._waits_for != reason:
            self._waits_for = reason
            self._tell("Pending", {"waiting": {"reason": reason, "message": message}})

    def _tell(self, phase: str, state: Object) -> None:
        container = {
            "name": self._container["name"],
            "image": self._container["image"],
            "imageID": "",
            "ready": self._is_ready,
            "restartCount": 0,
            "state": state,
        }
        ready = {"type": "Ready", "status": str(self._is_ready), "lastTransitionTime": now()}
        status = {
            "phase": phase,
            "podIP": ADDRESS,
            "startTime": now(),
            "conditions": [ready],
            "containerStatuses": [container],
        }
        self._api.patch_status(self._path, status)

    def kill(self) -> None:
        """Kill all processes of the container."""
        mark = f"{MARK}={self._uid}".encode()
        for directory in Path("/proc").glob("[0-9]*"):
            try:
                if mark in (directory / "environ").read_bytes().split(b"\0"):
                    os.kill(int(directory.name), signal.SIGKILL)
            except OSError:  # it has ended meanwhile, or belongs to another user
                continue


def now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def serve_logs(pods: Mapping[str, Pod], port: int, certificates: Path) -> None:
    """Serve the logs of pods to the API server, in a thread of its own."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url = urllib.parse.urlsplit(self.path)
            _, _, namespace, name, _ = url.path.split("/")
            pod = pods[f"{namespace}/{name}"]
            lines = pod.log.read_bytes().splitlines(keepends=True) if pod.log.exists() else []
            (count,) = urllib.parse.parse_qs(url.query).get("tailLines", ["0"])
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"".join(lines[-int(count) :]))

        def log_message(self, *_: object) -> None:
            """Say nothing."""

    server = http.server.ThreadingHTTPServer((ADDRESS, port), Handler)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificates / "apiserver.crt", certificates / "apiserver.key")
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def join(api: API, name: str, port: int, resources: Object) -> None:
    """Tell the API server of this node."""
    api.ask("POST", "/api/v1/nodes", {"metadata": {"name": name}})
    status = {
        "capacity": resources,
        "allocatable": resources,
        "addresses": [{"type": "InternalIP", "address": ADDRESS}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
        "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": now()}],
    }
    api.patch_status(f"/api/v1/nodes/{name}", status)


def main() -> None:
    """Run pods until this process is told to end."""
    parser = argparse.ArgumentParser()
    for name in ("server", "token", "node", "cores", "memory"):
        parser.add_argument(f"--{name}", required=True)
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--certificates", type=Path, required=True)
    parser.add_argument("--directory", type=Path, required=True)
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    api = API(args.server, args.token)
    pods: dict[str, Pod] = {}
    serve_logs(pods, args.port, args.certificates)
    join(api, args.node, args.port, {"cpu": args.cores, "memory": args.memory, "pods": "100"})
    try:
        while True:
            listed = api.ask("GET", f"/api/v1/pods?fieldSelector=spec.nodeName={args.node}")
            for described in listed["items"]:
                meta = described["metadata"]
                name = f"{meta['namespace']}/{meta['name']}"
                if name not in pods:
                    pods[name] = Pod(api, described, args.directory)
                pods[name].update(described)
            time.sleep(PERIOD_S)
    finally:
        for pod in pods.values():
            pod.kill()


if __name__ == "__main__":
    main()
