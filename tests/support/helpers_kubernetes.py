"""A real Kubernetes control plane, as long as tests need it, with a node that is a fake.

The API server, its etcd, the scheduler and the controllers are those of Kubernetes. Only what
runs containers is `fake_kubelet`, because a kubelet needs a container runtime.
"""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from helpers_daemons import Daemons, free_ports, need

PROGRAMS = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl")
PACKAGES = "none; conda-forge: kubernetes-server, kubernetes-client, etcd"
KUBELET = Path(__file__).with_name("fake_kubelet.py")
CONTROLLERS = ("job", "garbage-collector", "ttl-after-finished", "resourcequota")
NODE = "node-1"
NODE_CORES, NODE_MEMORY = 16, "64Gi"  # what it says that there is
ADMIN, USER = "admin", "ada"  # the user may do what a test allows


class Kubernetes(Daemons):
    """A cluster of its own, which only this host can reach."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, {"KUBECONFIG": str(directory / f"{ADMIN}.json")})
        names = ("etcd", "peers", "api", "manager", "scheduler", "kubelet")
        self._ports = dict(zip(names, free_ports(len(names)), strict=True))
        self.server = f"https://127.0.0.1:{self._ports['api']}"
        for user in (ADMIN, USER):
            self.configuration_of(user).write_text(json.dumps(self._configuration(user)))

    def configuration_of(self, user: str) -> Path:
        """Return the kubeconfig file of a user."""
        return self.directory / f"{user}.json"

    def _configuration(self, user: str) -> dict[str, Any]:
        cluster = {"server": self.server, "insecure-skip-tls-verify": True}
        context = {"cluster": "tests", "user": user, "namespace": "default"}
        return {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "tests", "cluster": cluster}],
            "users": [{"name": user, "user": {"token": f"token-of-{user}"}}],
            "contexts": [{"name": "tests", "context": context}],
            "current-context": "tests",
        }

    def start(self) -> None:
        """Start it, and wait until pods can run."""
        here, ports = self.directory, self._ports
        etcd, peers = (f"http://127.0.0.1:{ports[name]}" for name in ("etcd", "peers"))
        self.start_daemon(
            "etcd",
            *(f"--data-dir={here}/etcd", "--unsafe-no-fsync", "--log-level=error"),
            *(f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}"),
            *(f"--listen-peer-urls={peers}", f"--initial-advertise-peer-urls={peers}"),
            f"--initial-cluster=default={peers}",
        )
        key = here / "service-accounts.key"
        command = ["ssh-keygen", "-q", "-t", "rsa", "-m", "PEM", "-N", "", "-f", str(key)]
        subprocess.run(command, check=True)
        tokens = here / "tokens.csv"
        tokens.write_text(
            f'token-of-{ADMIN},{ADMIN},1,"system:masters"\ntoken-of-{USER},{USER},2\n'
        )
        self.start_daemon(
            "kube-apiserver",
            *("--bind-address=127.0.0.1", f"--secure-port={ports['api']}"),
            *(f"--etcd-servers={etcd}", f"--cert-dir={here}/certificates"),
            *(f"--token-auth-file={tokens}", "--authorization-mode=RBAC"),
            *("--service-account-issuer=https://tests", f"--service-account-key-file={key}"),
            f"--service-account-signing-key-file={key}",
            "--service-cluster-ip-range=10.0.0.0/24",
            # Nobody makes accounts for pods, or says that the node is ready.
            "--disable-admission-plugins=ServiceAccount,TaintNodesByCondition",
        )
        self.wait_until(lambda: self.run("kubectl", "get", "--raw=/readyz") == "ok")
        configuration = f"--kubeconfig={self.configuration_of(ADMIN)}"
        usual = (configuration, "--leader-elect=false", "--bind-address=127.0.0.1")
        controllers = ",".join(f"{name}-controller" for name in CONTROLLERS)
        self.start_daemon(
            "kube-controller-manager",
            *usual,
            f"--secure-port={ports['manager']}",
            f"--controllers={controllers}",
        )
        self.start_daemon("kube-scheduler", *usual, f"--secure-port={ports['scheduler']}")
        self.start_daemon(
            sys.executable,
            str(KUBELET),
            *(f"--server={self.server}", f"--token=token-of-{ADMIN}", f"--node={NODE}"),
            *(f"--port={ports['kubelet']}", f"--certificates={here}/certificates"),
            *(f"--cores={NODE_CORES}", f"--memory={NODE_MEMORY}", f"--directory={here}/pods"),
        )
        self.wait_until(lambda: NODE in self.run("kubectl", "get", "nodes", "-o=name"))

    def get(self, *what: str) -> list[Mapping[str, Any]]:
        """Return objects as the API server describes them."""
        listed = json.loads(self.run("kubectl", "get", "-o=json", *what))
        found: list[Mapping[str, Any]] = listed.get("items", [listed])
        return found


@contextlib.contextmanager
def running_kubernetes(directory: Path) -> Iterator[Kubernetes]:
    """Run Kubernetes where it is installed; nothing is left of it."""
    need(PROGRAMS, PACKAGES, needs_root=False)
    kubernetes = Kubernetes(directory)
    try:
        kubernetes.start()
        yield kubernetes
    finally:
        kubernetes.stop()
