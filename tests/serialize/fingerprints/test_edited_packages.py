"""The keys of a package in a ``--target`` folder follow what is really there."""

import base64
import hashlib
import os
import shutil

import pytest
from helpers_targets import install

from parallelz.serialize.fingerprints import environment
from parallelz.serialize.fingerprints.edited_packages import edits_behind

TEXT = "RATE = 1"


@pytest.fixture
def target(tmp_path, monkeypatch):
    install(tmp_path, "tariffs", {"tariffs/__init__.py": TEXT}, size=len(TEXT))
    digest = base64.urlsafe_b64encode(hashlib.sha256(TEXT.encode()).digest()).decode()
    record = tmp_path / "tariffs-1.0.dist-info" / "RECORD"
    record.write_text(record.read_text().replace("=abc", f"={digest.rstrip('=')}"))
    os.utime(record, (1, 1))  # as in a copy, whose files are newer
    monkeypatch.syspath_prepend(tmp_path)
    return tmp_path


def test_only_a_file_that_differs_from_its_record_counts(target):
    assert edits_behind("tariffs") == {}
    (target / "tariffs" / "__init__.py").write_text("RATE = 2")
    (target / "tariffs" / "extra.py").touch()
    names = {os.path.join("tariffs", each) for each in ("__init__.py", "extra.py")}
    assert edits_behind("tariffs").keys() == names


def test_each_upgrade_and_downgrade_that_leaves_old_metadata_is_another_version(target):
    def version():
        return environment._distribution.__wrapped__("tariffs")[0]

    first = target / "tariffs-1.0.dist-info"
    versions = [version()]
    shutil.copytree(first, target / "tariffs-2.0.dist-info")
    versions.append(version())
    (first / "RECORD").touch()  # back to 1.0
    versions.append(version())
    assert (versions[0], len({*versions}), version()) == ("1.0", 3, versions[-1])
