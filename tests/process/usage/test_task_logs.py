"""The log records of tasks reach the handlers of their program, each once."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.process

SCRIPT = """
import logging, sys, parallelz

def work(name):
    logging.getLogger(name).info("note of %s", name)
    logging.getLogger(name).warning("warning of %s", name)

with parallelz.Client(profile_dir=sys.argv[1]) as rc:
    logging.getLogger("library").addHandler(logging.StreamHandler())
    result = rc[0].apply_async(work, "unhandled")
    result.get()
    assert result.stderr == "warning of unhandled\\n", result.stderr

    logging.getLogger("fit").addHandler(logging.FileHandler("fit.log"))
    rc.load_balanced_view().apply_sync(work, "fit.early")
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    rc.load_balanced_view().map_sync(work, ["fit.late", "other"])
"""


def test_each_handler_gets_its_records_once(cluster, cluster_profile_dir, tmp_path):
    command = [sys.executable, "-c", SCRIPT, cluster_profile_dir]
    ran = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
    )
    late = ["note of fit.late", "warning of fit.late"]
    assert sorted(ran.stderr.splitlines()) == sorted(
        [*late, "note of other", "warning of other"]
    )
    assert (tmp_path / "fit.log").read_text().splitlines() == ["warning of fit.early", *late]
