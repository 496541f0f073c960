"""CI notices a skip that has no listed reason, and a test that runs in no section."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from helpers_skips import NOTES_VARIABLE

ROOT = Path(__file__).parents[2]
CONFTEST = f"""
import os, pathlib, sys
sys.path.append({str(ROOT / "tests" / "support")!r})
from helpers_skips import SkipCheck
def pytest_configure(config):
    config.pluginmanager.register(SkipCheck(pathlib.Path(os.environ[{NOTES_VARIABLE!r}])))
"""

pytestmark = [pytest.mark.process, pytest.mark.linux(reason="CI runs there")]


def run(directory, *command):
    environment = os.environ | {
        NOTES_VARIABLE: str(directory),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    return subprocess.run(
        command, cwd=directory, env=environment, capture_output=True, text=True, check=False
    )


def run_tests(directory, source):
    (directory / "conftest.py").write_text(CONFTEST)
    (directory / "test_lab.py").write_text(f"import pytest\n{source}")
    return run(directory, sys.executable, "-B", "-m", "pytest")


def test_each_reason_that_is_not_listed_is_named_at_the_end(tmp_path):
    source = """
@pytest.mark.parametrize("reason", ["numpy has changed", "needs a GPU", "too new"])
def test_it(reason): pytest.skip(reason)
"""
    done = run_tests(tmp_path, source)
    *_, summary, first, second = done.stdout.splitlines()
    assert done.returncode == 1
    assert "3 skipped" in summary
    assert "does not list: numpy has changed" in first
    assert "does not list: too new" in second


@pytest.mark.parametrize(
    "source", ["def test_it(): pytest.importorskip({!r})", "pytest.importorskip({!r})"]
)
def test_a_test_that_lacks_a_library_must_run_in_another_section(tmp_path, source):
    source += "\ndef test_later(): pass"
    (tmp_path / "test_plain.py").write_text("def test_plain(): pass")
    check = (ROOT / ".ci" / "section", "each-test-ran", tmp_path)
    assert run_tests(tmp_path, source.format("a_missing_library")).returncode == 0
    done = run(tmp_path, *check)
    assert done.returncode == 1
    assert "FAILED to run in any section: test_lab.py" in done.stdout

    assert run_tests(tmp_path, source.format("json")).returncode == 0
    assert run(tmp_path, *check).returncode == 0
