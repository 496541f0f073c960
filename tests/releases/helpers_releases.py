"""The files that releases have written; see `record_release.py`.

Each has a folder with its version. Three releases were 0.1.0, so theirs are numbered.
A folder such as ``0.6.0-py3.14`` has what the same release wrote with a later Python.
"""

from __future__ import annotations

import gzip
import json
import shutil
import sys
from pathlib import Path

import pytest
from helpers_systems import set_mode
from release_history import observe_all

from parallelz import Client

HERE = Path(__file__).parent
RELEASES = sorted(file.parent for file in HERE.glob("*/sqlite"))  # those with a history

for_each_release = pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)


def restored_profile(release: Path, directory: Path) -> Path:
    """Return a profile with the configuration and the SQLite history of a release."""
    profile = directory / "profile"
    profile.mkdir(mode=0o700)
    for file in release.glob("profile/*.py.txt"):
        copy_private(file, profile).rename(profile / file.stem)
    history = profile / "parallelz.sqlite"
    history.touch(0o600)
    history.write_bytes(gzip.decompress((release / "sqlite/history.sqlite.gz").read_bytes()))
    for file in release.glob("sqlite/parallelz.sqlite-items-*"):
        copy_private(file, profile)
    return profile


def copy_private(file: Path, directory: Path) -> Path:
    """Copy a file for its owner only, because git does not keep permissions."""
    directory.mkdir(mode=0o700, exist_ok=True)
    copy = Path(shutil.copy(file, directory))
    set_mode(copy, 0o600)
    return copy


def copy_private_tree(source: Path, target: Path) -> None:
    shutil.copytree(source, target)
    for path in [target, *target.glob("**/*")]:
        set_mode(path, 0o700)


def assert_same_as_release(rc: Client, stored: Path) -> None:
    """Assert that this cluster reads and resubmits the stored tasks as their release did."""
    python = json.loads((stored.parent / "about.json").read_text())["python"]
    is_same = tuple(python) == sys.version_info[:2]  # otherwise their bytecode cannot run
    expected = json.loads(gzip.decompress((stored / "expected.json.gz").read_bytes()))
    seen = observe_all(rc, stored, has_same_python=is_same)
    differences = [
        f"{aspect}: was {expected[aspect]}, is {seen.get(aspect)}"
        for aspect in (expected if is_same else seen)
        if seen.get(aspect) != expected[aspect]
    ]
    assert not differences, "\n".join(differences)
