"""Kills that every system can do: each part of a local cluster dies in the middle of a map."""

from __future__ import annotations

import time
from pathlib import Path

import psutil
import pytest
from helpers_kills import check_recorded_engines
from helpers_processes import words_of

from parallelz import Client, Cluster, EngineError

pytestmark = pytest.mark.process

COUNT, HELD = 40, 20


def process_of(cluster: Cluster, part: str) -> psutil.Process:
    assert cluster.controller is not None
    (engines,) = cluster.engine_sets.values()
    parent = psutil.Process(
        cluster.controller.pid if part in ("controller", "recorder") else engines.pid
    )
    if part in ("controller", "supervisor"):
        return parent
    (child,) = (each for each in parent.children() if "-m" in words_of(each))
    return child


def items_lost(cluster: Cluster, client: Client, part: str, folder: Path) -> list[int]:
    def work(item: int) -> int:
        (folder / str(item)).touch(exist_ok=False)  # so a second run fails
        while item == HELD and not (folder / "go").exists():
            time.sleep(0.01)
        return item

    folder.mkdir()
    result = client.load_balanced_view().map_async(work, range(COUNT), return_exceptions=True)
    while not (folder / str(HELD)).exists():
        assert not result.wait(0.01)
    process_of(cluster, part).kill()
    if part in ("controller", "recorder"):
        (folder / "go").touch()
    found = result.get()
    lost = [item for item in range(COUNT) if found[item] != item]
    assert all(isinstance(found[item], EngineError) for item in lost)
    return lost


@pytest.mark.timeout(400)  # under Wine, each of its processes takes seconds to start
@pytest.mark.filterwarnings("ignore::parallelz.warning_categories.ParallelzWarning")
@pytest.mark.parametrize(
    "expected",
    [
        # Apart, because CI must leave it out under Wine; see .ci/windows/left_out.txt.
        pytest.param({"controller": [], "engine": [HELD]}, id="controller"),
        pytest.param({"recorder": [], "engine": [HELD], "supervisor": [HELD]}, id="others"),
    ],
)
def test_kill_costs_at_most_the_running_item(
    tmp_path: Path, expected: dict[str, list[int]]
) -> None:
    cluster = Cluster(n=1, profile_dir=tmp_path / "profile")
    with cluster as client:
        client.hub_history()  # the recorder starts only when it is needed
        lost = {part: items_lost(cluster, client, part, tmp_path / part) for part in expected}
        check_recorded_engines(client)
    assert lost == expected
