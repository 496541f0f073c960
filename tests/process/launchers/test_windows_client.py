"""A program on Windows uses a cluster on Linux. `.ci/windows/install` provides its Python."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import fake_windows_ssh
import pytest
from helpers_site import running_centre

from parallelz import Cluster
from parallelz.settings import connection_file

PYTHON = os.environ.get("PARALLELZ_WINDOWS_PYTHON", "")

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(not PYTHON, reason="needs Windows: PARALLELZ_WINDOWS_PYTHON is not set"),
]

PROGRAM = """
import asyncio, ctypes, errno, sys, time
from pathlib import Path
import numpy, parallelz, pytest
import own_units

with parallelz.Client(sys.argv[1]) as rc:
    lv = rc.load_balanced_view()
    assert lv.map_sync(own_units.label, [1, 2]) == ["1 µm", "2 µm"]
    assert lv.apply_sync(lambda path: path / "b.csv", Path("runs/a")) == Path("runs/a/b.csv")
    assert lv.apply_sync(lambda number: number.value, ctypes.c_int(-5)) == -5
    assert lv.apply_sync(lambda: ctypes.c_int64(2**40)).value == 2**40
    assert lv.apply_sync(lambda: OSError(errno.ENOTEMPTY, "full")).errno == errno.ENOTEMPTY

    large = numpy.arange(1_000_000)
    assert numpy.array_equal(lv.apply_sync(numpy.negative, large), -large)
    with pytest.raises(parallelz.RemoteError, match="ZeroDivisionError"):
        lv.apply_sync(divmod, 1, 0)

    endless = lv.apply_async(time.sleep, 600)
    rc.cancel(endless)
    with pytest.raises(parallelz.TaskAborted):
        endless.get(60)

    async def ask():
        return await lv.apply_async(lambda: sys.platform)

    print(sys.platform, "used", asyncio.run(ask()))
"""


def test_code_data_paths_and_errors_cross(tmp_path: Path) -> None:
    (laptop := tmp_path / "my laptop").mkdir()
    (laptop / "program.py").write_text(PROGRAM, "utf-8")
    (laptop / "own_units.py").write_text("def label(x):\r\n    return f'{x} µm'\r\n", "utf-8")
    with Cluster(n=1, profile_dir=tmp_path / "server", controller_ip="127.0.0.1") as rc:
        file = connection_file(rc.cluster.profile_dir, rc.cluster.cluster_id, "client")
        command = [PYTHON, "program.py", str(file)]
        done = subprocess.run(command, cwd=laptop, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout
    assert done.stdout.endswith("win32 used linux\n")


THROUGH_SSH = """
import os, sys
from pathlib import Path
from parallelz import Client, Cluster

os.environ["PATH"] = os.getcwd() + ";" + os.environ["PATH"]
os.environ["PYTHON"] = sys.executable
python = Path("~/env/bin/python")
with Cluster(host="there", n=1, python=python, setup="module load solver") as rc:
    data = os.urandom(1_000_000)
    assert rc.load_balanced_view().map_sync(bytes, [data], save_as="night") == [data]
    with Client(sys.argv[1], sshserver="there", timeout=60) as other:
        print(sys.platform, "used solver", other[0].apply_sync(os.getenv, "SOLVER"))
"""


def test_host_and_sshserver_work_with_a_stand_in_for_ssh(tmp_path: Path) -> None:
    (laptop := tmp_path / "laptop").mkdir()
    (laptop / "program.py").write_text(THROUGH_SSH)
    with running_centre(tmp_path, forwards=True) as centre, fake_windows_ssh.installed(laptop):
        command = [PYTHON, "program.py", str(connection_file(centre.profile_dir, "", "client"))]
        done = subprocess.run(command, cwd=laptop, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout
        assert not centre.is_running()
    assert done.stdout.endswith("win32 used solver 7\n")
