"""Engines in pods: a real Kubernetes, but for the kubelet of its only node."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, ClassVar

import psutil
import pytest
from helpers_controllers import ControllerSuite, only_controller, wait_for
from helpers_daemons import find
from helpers_gate import wait_at
from helpers_kubernetes import NODE, USER, Kubernetes, running_kubernetes
from helpers_launchers import (
    TIMEOUT_S,
    GraceSuite,
    LauncherSuite,
    wait_until,
    wait_until_timeouts_say,
)
from helpers_processes import words_of
from msgspec.structs import replace

from parallelz import Cluster, ClusterError, EngineError
from parallelz.launch.kubernetes import engines
from parallelz.launch.kubernetes.manifests import TEMPLATE
from parallelz.transport.security import read_connection_file

pytestmark = pytest.mark.service

ROLE = Path(__file__).parents[3] / "examples" / "kubernetes_role.yaml"
FORWARD = Path(__file__).parents[2] / "support" / "fake_port_forward.py"
IMAGE = "registry.example.org/engines"  # any will do


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubernetes]:
    with running_kubernetes(tmp_path_factory.mktemp("kubernetes")) as running:
        yield running


@pytest.fixture(autouse=True)
def _configuration(kubernetes: Kubernetes, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    for name, value in kubernetes.environment.items():
        monkeypatch.setenv(name, value)
    yield
    wait_for(lambda: not kubernetes.get("jobs,pods,secrets"))


def kubernetes_cluster(
    profile_dir: Path, n: int, controller: str = "local", **options: Any
) -> Cluster:
    return Cluster(
        n=n,
        profile_dir=profile_dir,
        engines="kubernetes",
        launcher_options={"image": IMAGE, **options},
        controller=controller,
        controller_launcher_options={} if controller == "local" else {"image": IMAGE},
    )


class TestKubernetes(LauncherSuite, GraceSuite):
    options: ClassVar[dict[str, Any]] = {
        "engines": "kubernetes",
        "launcher_options": {"image": IMAGE},
    }

    def test_a_signal_reaches_what_engines_do(self, cluster: Cluster, tmp_path: Path) -> None:
        with cluster, pytest.raises(ClusterError, match="kubernetes cannot send signals"):
            cluster.signal_engines_sync(10)


def job_of(cluster: Cluster) -> str:
    return cluster.engine_set.to_facts().details["jobs"]


def test_pods_have_what_was_asked_for(kubernetes: Kubernetes, tmp_path: Path) -> None:
    cluster = kubernetes_cluster(
        tmp_path, 3, engines_per_pod=2, cores=2, memory="1GB", namespace="default"
    )
    with cluster as rc:
        assert len(set(rc[:].apply_sync(os.getppid))) == 2
        assert rc[:].apply_sync(os.getenv, "OMP_NUM_THREADS") == ["2"] * 3
        pods = kubernetes.get("pods")
        assert [each["spec"]["containers"][0]["resources"]["requests"] for each in pods] == [
            {"cpu": "4", "memory": "2G"}
        ] * 2


def test_pods_come_with_the_tasks_and_go_after_them(
    kubernetes: Kubernetes, tmp_path: Path
) -> None:
    cluster = Cluster(
        n=1,
        n_max=3,
        idle_timeout=1,
        profile_dir=tmp_path,
        engines="kubernetes",
        launcher_options={"image": IMAGE},
    )
    with cluster as rc:
        result = rc.load_balanced_view().map_async(wait_at, [tmp_path / "gate"] * 3)
        rc.wait_for_engines(3, timeout=TIMEOUT_S)
        (tmp_path / "gate").touch()
        result.get(TIMEOUT_S)
        wait_for(
            lambda: len(kubernetes.get("pods", "--field-selector=status.phase=Running")) == 1
        )
        assert rc.ids == [0]


def test_pods_that_never_start_say_why(tmp_path: Path) -> None:
    cluster = kubernetes_cluster(tmp_path, 2, memory="9TB")
    why = r"kubernetes job \S+ waits: 2 pods: Unschedulable: 0/1 nodes are .* Insufficient mem"
    wait_until_timeouts_say(cluster, why)


def test_an_image_that_cannot_be_pulled_is_named(tmp_path: Path) -> None:
    cluster = kubernetes_cluster(tmp_path, 1, image="missing/engines")
    wait_until_timeouts_say(cluster, r'ImagePullBackOff: .*"missing/engines"')


def test_a_quota_that_allows_no_pods_is_told(kubernetes: Kubernetes, tmp_path: Path) -> None:
    kubernetes.run("kubectl", "create", "namespace", "poor")
    kubernetes.run("kubectl", "create", "quota", "none", "--hard=pods=0", "--namespace=poor")
    cluster = kubernetes_cluster(tmp_path, 1, namespace="poor")
    wait_until_timeouts_say(cluster, "exceeded quota: none")


def test_pods_that_run_without_engines_are_shown(tmp_path: Path) -> None:
    cluster = kubernetes_cluster(tmp_path, 1, setup="echo no answer\nsleep 600")
    why = r'(?s)cannot reach the controller.* controller="kubernetes".*no answer'
    wait_until_timeouts_say(cluster, why)


def test_engines_end_if_nobody_is_left(kubernetes: Kubernetes, tmp_path: Path) -> None:
    code = f"""
import os, parallelz, signal
cluster = parallelz.Cluster(
    1, profile_dir={str(tmp_path)!r}, engines="kubernetes", shutdown_atexit=False,
    launcher_options={{"image": {IMAGE!r}, "controller_wait_s": 1}},
)
cluster.start_and_connect_sync()
os.kill(cluster.controller.pid, signal.SIGSTOP)  # as if this host had failed
os.kill(os.getpid(), signal.SIGKILL)
"""
    subprocess.run([sys.executable, "-c", code], check=False, timeout=TIMEOUT_S)
    (job,) = kubernetes.get("jobs")
    name = job["metadata"]["name"]
    wait_for(lambda: kubernetes.get("job", name)[0]["status"].get("succeeded") == 1)
    controller = Cluster.from_file(profile_dir=tmp_path)
    os.kill(controller.to_dict()["controller"]["pid"], signal.SIGCONT)
    controller.stop_cluster_sync()


def test_what_kubernetes_refuses_is_in_the_error(tmp_path: Path) -> None:
    with pytest.raises(
        ClusterError, match=r"kubectl failed .*namespaces \"nowhere\" not found"
    ):
        kubernetes_cluster(tmp_path, 1, namespace="nowhere").start_cluster_sync()


def test_what_fails_in_a_pod_is_told(tmp_path: Path) -> None:
    cluster = kubernetes_cluster(tmp_path, 1, python="/no/such/python")
    with pytest.raises(ClusterError, match=r"exit code 127 \(Error") as caught:
        cluster.start_and_connect_sync()
    assert "/no/such/python" in str(caught.value)


def test_a_pod_that_fails_for_good_is_told_while_others_run(tmp_path: Path) -> None:
    setup = "[ $JOB_COMPLETION_INDEX = 0 ] || { echo this node is bad; exit 3; }"
    why = r"(?s)failed pods: 1; a pod ended with exit code 3 \(Error\).*this node is bad"
    with pytest.raises(ClusterError, match=why):
        kubernetes_cluster(tmp_path, 2, setup=setup).start_and_connect_sync()


def test_the_last_words_are_those_of_the_pod_that_failed(tmp_path: Path) -> None:
    setup = f"""
if [ $JOB_COMPLETION_INDEX = 1 ]; then
    until [ -e {tmp_path}/0 -a -e {tmp_path}/2 ]; do sleep 0.1; done
    echo this node is bad; exit 3
fi
seq 100; touch {tmp_path}/$JOB_COMPLETION_INDEX
"""
    with pytest.raises(ClusterError, match="this node is bad"):
        kubernetes_cluster(tmp_path, 3, setup=setup).start_and_connect_sync()


def test_a_pod_that_is_killed_whenever_it_starts_is_told(tmp_path: Path) -> None:
    cluster = kubernetes_cluster(tmp_path, 1, setup="kill -9 $$")  # as for lack of memory
    wait_until_timeouts_say(cluster, "was killed by signal 9")


def test_a_pod_that_was_killed_is_told_while_the_next_one_runs(tmp_path: Path) -> None:
    setup = f"mkdir {tmp_path}/first && kill -9 $$; touch {tmp_path}/second; sleep 600"
    cluster = kubernetes_cluster(tmp_path, 1, setup=setup)
    try:
        cluster.start_cluster_sync()
        wait_for((tmp_path / "second").exists)
        assert "was killed by signal 9" in cluster.engine_set.why_silent()
    finally:
        cluster.stop_cluster_sync()


def test_the_end_of_a_job_is_not_that_of_a_pod_that_was_replaced(tmp_path: Path) -> None:
    setup = f"mkdir {tmp_path}/once && kill -9 $$; exit 3"
    with pytest.raises(ClusterError, match="exit code 3") as caught:
        kubernetes_cluster(tmp_path, 1, setup=setup).start_and_connect_sync()
    assert "signal 9" not in str(caught.value)


def test_a_pod_that_is_deleted_is_replaced(kubernetes: Kubernetes, tmp_path: Path) -> None:
    with kubernetes_cluster(tmp_path, 2) as rc:
        victim, other = rc.ids
        index = rc[victim].apply_sync(os.getenv, "JOB_COMPLETION_INDEX")
        result = rc[victim].apply_async(time.sleep, TIMEOUT_S)
        selector = f"--selector=batch.kubernetes.io/job-completion-index={index}"
        kubernetes.run("kubectl", "delete", "pods", selector, "--wait=false")
        with pytest.raises(EngineError):
            result.get(TIMEOUT_S)
        wait_until(rc, lambda: len(rc.ids) == 2 and victim not in rc.ids)
        assert other in rc.ids


@pytest.mark.filterwarnings("ignore:tasks wait", "ignore:there are no engines")
def test_a_job_that_has_reached_its_walltime_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("parallelz.launch.batch.queue.PERIOD_MAX_S", 0.5)
    cluster = kubernetes_cluster(tmp_path, 1, walltime=600, drain_s=599)
    try:
        with cluster.start_cluster_sync().connect_client_sync() as rc:
            engines, first = cluster.engine_set, job_of(cluster)
            assert engines.wait(TIMEOUT_S)
            # The next Job has time for a task, however slow this host is.
            engines._config = replace(engines._config, drain_s=0)  # type: ignore[attr-defined]
            assert rc.load_balanced_view().apply_async(abs, -1).get(TIMEOUT_S) == 1
            assert job_of(cluster) != first
    finally:
        cluster.stop_cluster_sync()


def test_a_job_that_is_deleted_behind_our_back_is_told(
    kubernetes: Kubernetes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("parallelz.launch.batch.queue.UNSEEN_GRACE_S", 0.1)
    cluster = kubernetes_cluster(tmp_path, 1)
    with cluster as rc:
        result = rc[0].apply_async(time.sleep, TIMEOUT_S)
        kubernetes.run("kubectl", "delete", "job", job_of(cluster))
        with pytest.raises(EngineError):
            result.get(TIMEOUT_S)
        assert cluster.engine_set.wait(TIMEOUT_S)
        told = cluster.engine_set.explain_end()
        assert "no longer knows it" in told or "SIGTERM" in told


class TestKubernetesController(ControllerSuite):
    options: ClassVar[dict[str, Any]] = {
        "controller": "kubernetes",
        "controller_launcher_options": {"image": IMAGE},
    }
    section = "KubernetesController"
    prelude = (
        "import parallelz.launch.batch.controller as b;"
        " b.OWNER_HEARTBEAT_PERIOD_S, b.OWNER_SILENCE_S = 0.1, 5;"
    )

    @pytest.fixture(autouse=True)
    def _in_pod(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Let this process reach pods, as from another pod."""
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.0.0.1")
        monkeypatch.setattr("helpers_controllers.controller_process", controller_in_pod)

    def test_it_ends_with_the_process_that_started_it(self, profile_dir: Path) -> None:
        """Nobody is left to remove the files here, so a command must."""
        self.kill_what_started_it(profile_dir)
        self.run(profile_dir, "stop")
        assert list((profile_dir / "security").iterdir()) == []


def controller_in_pod(_: Path) -> psutil.Process:
    """Return the only one, whose profile is in its pod."""
    program = "parallelz.controller.process"
    children = psutil.Process().children(recursive=True)
    return only_controller([each for each in children if program in words_of(each)])


@pytest.fixture
def port_forward(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Put a `kubectl` on the path whose ``port-forward`` is a fake."""
    program = tmp_path / "bin" / "kubectl"
    program.parent.mkdir()
    program.write_text(f'#!/bin/sh\nexec {sys.executable} {FORWARD} {find("kubectl")} "$@"\n')
    program.chmod(0o700)
    monkeypatch.setenv("PATH", f"{program.parent}:{os.environ['PATH']}")


@pytest.mark.usefixtures("port_forward")
def test_all_of_a_cluster_can_be_where_nobody_else_reaches_it(tmp_path: Path) -> None:
    cluster = kubernetes_cluster(tmp_path / "profile", 2, controller="kubernetes")
    with cluster as rc:
        assert rc.load_balanced_view().map_sync(abs, range(-50, 0)) == [*range(50, 0, -1)]
        urls = read_connection_file(cluster.client_connection_file, "client").tcp_urls
        assert urls[0].startswith("tcp://127.0.0.1:")


@pytest.mark.usefixtures("port_forward")
def test_the_documented_role_is_enough(
    kubernetes: Kubernetes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kubernetes.run("kubectl", "apply", f"--filename={ROLE}")
    binding = ("rolebinding", USER, "--role=parallelz", f"--user={USER}")
    kubernetes.run("kubectl", "create", *binding)
    monkeypatch.setenv("KUBECONFIG", str(kubernetes.configuration_of(USER)))
    with kubernetes_cluster(tmp_path / "profile", 1, controller="kubernetes") as rc:
        assert rc[0].apply_sync(abs, -1) == 1


def test_engines_use_the_image_of_the_pod_that_starts_them(
    kubernetes: Kubernetes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.0.0.1")
    monkeypatch.setattr("socket.gethostname", lambda: "notebook")
    kubernetes.run("kubectl", "run", "notebook", "--image=notebooks:7", "--", "sleep", "600")
    try:
        with Cluster(1, profile_dir=tmp_path, engines="kubernetes") as rc:
            assert isinstance(rc.cluster, Cluster)
            (pod,) = kubernetes.get("pods", "--selector=app.kubernetes.io/managed-by=parallelz")
            assert pod["spec"]["containers"][0]["image"] == "notebooks:7"
    finally:
        kubernetes.run("kubectl", "delete", "pod", "notebook", "--now")


def test_a_job_may_wait_in_a_queue_and_kubectl_may_ask_before_deleting(
    kubernetes: Kubernetes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = [{"name": "interactive", "default": "true"}]
    kuberc = {"apiVersion": "kubectl.config.k8s.io/v1beta1", "kind": "Preference"}
    (tmp_path / "kuberc").write_text(
        json.dumps({**kuberc, "defaults": [{"command": "delete", "options": options}]})
    )
    monkeypatch.setenv("KUBERC", str(tmp_path / "kuberc"))
    template = TEMPLATE.replace("  completionMode", "  suspend: true\n  completionMode")
    cluster = kubernetes_cluster(tmp_path, 1, template=template, walltime=600)
    with monkeypatch.context() as long_ago:  # it has waited for longer than its walltime
        long_ago.setattr(engines, "time", SimpleNamespace(time=lambda: time.time() - 1000))
        cluster.start_cluster_sync()
    try:
        wait_for(lambda: "it is suspended" in cluster.engine_set.why_waiting())
        assert cluster.engine_set.is_queued
        assert not cluster.engine_set.shortfall()
        resume = '--patch={"spec": {"suspend": false}}'
        kubernetes.run("kubectl", "patch", "job", job_of(cluster), resume)
        with cluster.connect_client_sync() as rc:
            rc.wait_for_engines(1, timeout=TIMEOUT_S)
            assert rc.load_balanced_view().apply_async(abs, -1).get(TIMEOUT_S) == 1
    finally:
        cluster.stop_cluster_sync()


def test_a_manifest_of_ones_own_is_used(kubernetes: Kubernetes, tmp_path: Path) -> None:
    template = TEMPLATE.replace(
        "restartPolicy", "nodeSelector: {disk: ssd}\n      restartPolicy"
    )
    kubernetes.run("kubectl", "label", "node", NODE, "disk=ssd")
    with kubernetes_cluster(tmp_path, 1, template=template) as rc:
        assert rc[0].apply_sync(abs, -1) == 1
        assert kubernetes.get("pods")[0]["spec"]["nodeSelector"] == {"disk": "ssd"}
