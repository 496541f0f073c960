"""Seeds give the numbers that they gave in a release, and its cache is still found."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys

import pytest
from helpers_releases import HERE

SWEEPS = sorted(file.parent for file in HERE.glob("*/sweep/sweep.json"))
UPGRADES = sorted(file.parent for file in HERE.glob("*/upgrade/upgrade.json"))


def copy_cache(source, target):
    shutil.copytree(source / "cache", target / "cache")
    for path in [target / "cache", *target.glob("cache/**/*")]:
        path.chmod(0o700)  # git does not keep permissions


@pytest.mark.process
@pytest.mark.parametrize("sweep", SWEEPS, ids=lambda path: path.parent.name)
@pytest.mark.posix(reason="the stored cache names a link to /dev/null")
def test_the_same_program_draws_the_same_numbers_and_computes_nothing(sweep, tmp_path):
    copy_cache(sweep, tmp_path)
    for name in ("release_sweep.py", "release_lab.py"):
        shutil.copy(HERE / name, tmp_path)
    (tmp_path / "computed.txt").symlink_to(os.devnull)
    subprocess.run([sys.executable, "release_sweep.py"], cwd=tmp_path, check=True)

    then, now = (json.loads((each / "sweep.json").read_text()) for each in (sweep, tmp_path))
    assert now["numbers"] == then["numbers"]
    assert now["cached"] == then["cached"]
    assert bool(now["computed"]) == (now["python"] != then["python"])


@pytest.mark.process
@pytest.mark.parametrize("upgrade", UPGRADES, ids=lambda path: path.parent.name)
def test_results_whose_keys_had_our_version_or_a_change_are_found(upgrade, tmp_path):
    copy_cache(upgrade, tmp_path)
    shutil.copy(HERE / "release_upgrade.py", tmp_path)
    subprocess.run([sys.executable, "release_upgrade.py"], cwd=tmp_path, check=True)

    then, now = (
        json.loads((each / "upgrade.json").read_text()) for each in (upgrade, tmp_path)
    )
    if not {*then["around"]} <= {*now["around"]}:
        pytest.skip("the release had another Python, or packages that nothing requires here")
    assert now["results"] == then["results"]
