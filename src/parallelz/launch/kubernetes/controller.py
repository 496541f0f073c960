"""A controller in a pod of Kubernetes.

This host creates the secrets, and passes them to the pod in its Secret. When the pod is ready,
the connection files are written here, with the pod's address, which engines in other pods use.
That address is unreachable outside Kubernetes, so a local port is forwarded to it. A controller
that dies is restarted within the pod (`batch.controller_job`). If the pod is lost, so is the
cluster, because the history is in the pod.
"""

from __future__ import annotations

import contextlib
import json
import os
import secrets as randomness
import time
from pathlib import Path
from typing import ClassVar, Self

import msgspec
from msgspec.structs import replace

from parallelz import settings
from parallelz.launch.batch import controller as batch_controller
from parallelz.launch.batch.controller import ControllerInJob, answers
from parallelz.launch.batch.queue import QueueError
from parallelz.launch.cluster_file import LaunchedFacts
from parallelz.launch.kubernetes.engines import IN_POD_VARIABLE, KubernetesJob
from parallelz.launch.kubernetes.manifests import (
    CLUSTER,
    OWNER,
    SECRETS,
    KubernetesControllerOptions,
    controller_manifest,
)
from parallelz.launch.launcher import LaunchContext
from parallelz.protocol.connection import ConnectionInfo
from parallelz.system.backoff import Backoff
from parallelz.system.output.log_tee import last_lines
from parallelz.system.processes.until_eof import until_eof
from parallelz.transport.addresses import LOOPBACK, Listening, listening
from parallelz.transport.security import new_secrets, read_secrets, write_secrets
from parallelz.transport.tunnel import KeptCommand

ALL_ADDRESSES = "0.0.0.0"  # of the pod
PORTS = range(20_000, 30_000)  # random, because pods may share the network of their node
# Before `kubectl` is started again. Pauses double while it cannot reach Kubernetes.
FORWARDING_PAUSE_S, FORWARDING_PAUSE_MAX_S = 0.5, 10.0


class KubernetesController(KubernetesJob, ControllerInJob):
    """The launcher that runs a controller in the pod of a Kubernetes Job."""

    Options: ClassVar[type[KubernetesControllerOptions]] = KubernetesControllerOptions
    _config: KubernetesControllerOptions
    ready_check_period_s = 0.5  # `kubectl` takes much longer than checking a file

    def _configure(self) -> None:
        super()._configure()
        place, options = self._place, self._options
        given = options.network
        port = given.port or randomness.choice(PORTS)
        network = replace(given, ip=ALL_ADDRESSES, port=port, location="")
        self._options = replace(options, network=network)
        self._location = given.location
        # The pod makes this directory. Its path must be short, and fit any image.
        runtime_dir = Path(f"/tmp/parallelz-{randomness.token_hex(6)}")
        self._secrets = new_secrets(place.cluster_id, runtime_dir, network, options.heartbeat)

    @classmethod
    def from_facts(cls, facts: LaunchedFacts, place: LaunchContext) -> Self:
        """Return a launcher for a controller's Job that another process has created.

        If the forwarded port does not answer any more, this process forwards it again.
        """
        controller = super().from_facts(facts, place)
        with contextlib.suppress(FileNotFoundError):  # it is not ready yet
            controller._secrets = read_secrets(place.profile_dir, place.cluster_id)
            url = controller._secrets.infos["client"].tcp_urls[0]
            if Listening.of(url).ip == LOOPBACK and not answers(url):  # that process has ended
                controller._forward(url)
        return controller

    def _scripts(self, variables: Path | None = None) -> list[str]:
        is_owned = self._place.parent_pid is not None
        manifest = controller_manifest(
            self._config,
            self._options,
            self._place,
            name=self._name,
            owner_silence_s=batch_controller.OWNER_SILENCE_S if is_owned else None,
        )
        return [manifest]

    def _files(self) -> dict[str, str]:
        facts = settings.cluster_file(self._place.profile_dir, self._place.cluster_id)
        given = msgspec.json.encode(self._secrets).decode()
        return {SECRETS: given, CLUSTER: facts.read_text("utf-8"), OWNER: ""}

    def _send_heartbeat(self) -> None:
        self._patch_secret(json.dumps({"stringData": {OWNER: str(time.time())}}))

    # -- reaching it -----------------------------------------------------------------------

    def wait_ready(self, timeout_s: float = settings.START_TIMEOUT_S) -> None:
        """Wait until the controller in the pod listens, and can be reached from this host."""
        super().wait_ready(timeout_s)
        self._fetch_log()

    def _connection_info(self) -> ConnectionInfo | None:
        status = "{.items[0].status.containerStatuses[0].ready} {.items[0].status.podIP}"
        pods = self.system.pods_of(self._name)
        try:
            told = self._kubectl("get", "pods", pods, f"--output=jsonpath={status}")
        except QueueError:  # there is no pod yet
            return None
        is_ready, _, address = told.partition(" ")
        if is_ready != "true":
            return None
        there = Listening(self._location or address, self._options.network.port).url
        here = there
        if not self._location and IN_POD_VARIABLE not in os.environ:
            here = listening(LOOPBACK, 0).url
            self._forward(here)
        return self._write_files(here, there)

    def _write_files(self, here: str, there: str) -> ConnectionInfo:
        """Write the connection files with the pod's addresses; return the clients' info.

        `here` is the controller's URL for this host, often a forwarded local port, and `there`
        is its URL for other pods.
        """
        urls = {"client": [here, there], "engine": [there, here], "recorder": []}
        common = {"ipc_url": "", "host": self._name, "host_id": "", "shared_memory": ""}
        infos = {
            role: replace(info, tcp_urls=[*dict.fromkeys(urls[role])], **common)
            for role, info in self._secrets.infos.items()
        }
        write_secrets(replace(self._secrets, infos=infos), self._place.profile_dir)
        return infos["client"]

    def _is_reached(self, info: ConnectionInfo) -> bool:
        return answers(info.tcp_urls[0])

    def _forward(self, url: str) -> None:
        """Forward the local port in `url` to the controller's pod, for as long as it runs.

        ``kubectl port-forward`` is started again whenever it exits.
        """
        ports = f"{Listening.of(url).port}:{Listening.of(self._secrets.bind_urls[-1]).port}"
        command = [*self.system.kubectl, "port-forward", f"job/{self._name}", ports]
        command = until_eof([*command, f"--address={LOOPBACK}"])
        forwarding = KeptCommand("kubectl", lambda: command, self._forwarding_log)
        forwarding.keep_alive(Backoff(FORWARDING_PAUSE_S, FORWARDING_PAUSE_MAX_S))
        self.on_stop(forwarding.close)

    @property
    def _forwarding_log(self) -> Path:
        return self._log_dir / "port-forward.log"

    def _why_not_ready(self, info: ConnectionInfo | None, timeout_s: float) -> str:
        said = last_lines(self._forwarding_log)
        return "\n".join(filter(None, (super()._why_not_ready(info, timeout_s), said)))
