"""The maps that a release has saved can be read and completed, with any version of Python."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys

import pytest
from helpers_releases import HERE


@pytest.mark.process
@pytest.mark.parametrize(
    "saved", sorted(HERE.glob("*/saved")), ids=lambda path: path.parent.name
)
def test_the_same_script_reads_and_completes_them(saved, tmp_path):
    shutil.copytree(saved, tmp_path / "ipython")
    for path in tmp_path.glob("**/*"):
        path.chmod(0o700)  # git does not keep permissions
    python = json.loads((saved.parent / "about.json").read_text())["python"]
    which = "same-python" if tuple(python) == sys.version_info[:2] else "other-python"
    script = shutil.copy(HERE / "release_saved.py", tmp_path)
    subprocess.run([sys.executable, script, which], cwd=tmp_path, check=True, timeout=120)
