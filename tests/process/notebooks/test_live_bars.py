"""Progress bars of tasks, as a user sees them."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path

import psutil
import pytest
from helpers_terminal import Terminal

from parallelz import Client, Cluster, EngineError

pytestmark = pytest.mark.process

TIMEOUT_S = 30

PROGRAM = """
import sys
import parallelz

def train(name):
    import os, time
    from tqdm.auto import tqdm
    with tqdm(total=4, desc=name) as bar:
        bar.update(2)
        bar.refresh()
        while not os.path.exists(go):
            time.sleep(0.01)
        bar.update(2)
    return name

go = sys.argv[2]
rc = parallelz.Client(profile_dir=sys.argv[1])
print(rc.load_balanced_view().map_sync(train, ["first", "second"]))
"""


@pytest.mark.posix(reason="it uses a pseudo-terminal")
def test_each_bar_has_its_own_line_in_a_terminal(
    rc: Client, cluster_profile_dir: Path, tmp_path: Path
) -> None:
    program, go = tmp_path / "program.py", tmp_path / "go"
    program.write_text(PROGRAM)
    with Terminal([sys.executable, str(program), str(cluster_profile_dir), str(go)]) as shown:
        half = r"\[stderr:\d\] (first|second):  50%.*\n"
        shown.wait_until(lambda text: bool(re.match(half * 2, text)))
        go.touch()
        assert shown.wait_end() == 0
        *bars, values = shown.text.split("\n")[:3]
    assert sorted(re.sub(r".*\] (\w+: +\d+%).*", r"\1", bar) for bar in bars) == [
        "first: 100%",
        "second: 100%",
    ]
    assert values == "['first', 'second']"


@pytest.mark.posix(reason="it uses a pseudo-terminal")
def test_a_bar_that_arrives_before_a_call_prepares_for_bars_is_shown(
    cluster_profile_dir: Path, rc: Client, tmp_path: Path
) -> None:
    program, go = tmp_path / "program.py", tmp_path / "go"
    start, _ = PROGRAM.split("print(rc")
    program.write_text(
        f"{start}parallelz.client.results.call_display.SHORT_CALL_S = 2.0\n"
        "print(rc.load_balanced_view().apply_sync(train, 'only'))"
    )
    with Terminal([sys.executable, str(program), str(cluster_profile_dir), str(go)]) as shown:
        shown.wait_until(lambda text: "only:  50%" in text)
        go.touch()
        assert shown.wait_end() == 0
        assert "only: 100%" in shown.text


def test_what_a_task_has_shown_outlives_its_engine(tmp_path: Path) -> None:
    def die(path: str) -> None:
        print("begun")
        sys.stderr.write("\r50%")
        while not os.path.exists(path):
            pass
        psutil.Process().kill()

    with Cluster(n=1, profile_dir=tmp_path, store="none") as rc:
        ar = rc[0].apply_async(die, str(tmp_path / "go"))
        while (ar.stdout, ar.stderr) != ("begun\n", "50%"):
            rc.connection.wait(lambda: False, 0.01)
        (tmp_path / "go").touch()
        with pytest.raises(EngineError):
            ar.get(TIMEOUT_S)
        assert (ar.stdout, ar.stderr) == ("begun\n", "50%")
