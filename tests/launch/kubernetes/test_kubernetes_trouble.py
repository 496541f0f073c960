"""What happens to the launcher of pods while this host or the network has trouble."""

from __future__ import annotations

import contextlib
import time
from pathlib import Path
from queue import SimpleQueue

import pytest

from parallelz.launch.batch.queue import BatchQueue
from parallelz.launch.batch.system import Job
from parallelz.launch.kubernetes.engines import KubernetesEngines
from parallelz.launch.launcher import LaunchContext
from parallelz.system.backoff import Backoff
from parallelz.transport.tunnel import KeptCommand

pytestmark = pytest.mark.posix(reason="Windows has only the local launcher")


def test_the_end_of_pods_is_noted_even_if_their_words_cannot_be_stored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    place = LaunchContext(tmp_path, "", tmp_path)
    engines = KubernetesEngines(place, 1, set_id="1", launcher_options={"image": "any"})
    monkeypatch.setattr(BatchQueue, "run", lambda *_: "their last words")
    engines._jobs = {"p-1": Job("running")}
    engines.take("p-1", Job("ended", exit_code=1))  # without a directory for logs
    assert engines.state == "after"


def test_a_port_is_not_forwarded_again_and_again_while_that_fails(tmp_path: Path) -> None:
    log = tmp_path / "log"
    forwarding = KeptCommand("sh", lambda: ["sh", "-c", "echo no route to host >&2"], log)
    ends: SimpleQueue[float] = SimpleQueue()
    with contextlib.closing(forwarding):
        forwarding.keep_alive(Backoff(0.02), lambda: ends.put(time.monotonic()))
        first_s, *_, fifth_s = (ends.get(timeout=60) for _ in range(5))
    assert fifth_s - first_s >= 0.02 + 0.04 + 0.08 + 0.16
    assert log.read_text().count("no route to host") >= 5


@pytest.mark.parametrize("namespace", ["", "mine"])
def test_the_name_of_a_context_may_have_spaces(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, namespace: str
) -> None:
    place = LaunchContext(tmp_path, "", tmp_path)
    engines = KubernetesEngines(place, 1, launcher_options={"image": "any"})
    monkeypatch.setattr("shutil.which", lambda name: name)
    monkeypatch.setattr(BatchQueue, "run", lambda *_: f"My Lab {namespace}")
    engines._choose_defaults()
    chosen = engines.launcher_options
    assert (chosen["context"], chosen.get("namespace", "")) == ("My Lab", namespace)
