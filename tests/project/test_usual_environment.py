"""Tests and their programs run as those of users do: with buffered output and all threads."""

from __future__ import annotations

import gc
import os
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st


def test_a_program_has_buffered_output_and_no_limit_of_threads() -> None:
    code = "import os, sys; print(sys.stdout.write_through, os.getenv('OMP_NUM_THREADS'))"
    assert subprocess.check_output([sys.executable, "-c", code]).split() == [b"False", b"None"]


@pytest.mark.process
def test_that_holds_if_pytest_was_started_otherwise(request: pytest.FixtureRequest) -> None:
    test = f"{__file__}::{test_a_program_has_buffered_output_and_no_limit_of_threads.__name__}"
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-n0", "-pno:cacheprovider", test],
        env=os.environ | {"PYTHONUNBUFFERED": "1", "OMP_NUM_THREADS": "1"},
        cwd=request.config.rootpath,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.fixture(scope="module")
def earlier_property() -> None:
    """Run a property before the fixtures of a test, as an earlier test does."""
    given(st.none())(lambda _: None)()


@pytest.mark.usefixtures("earlier_property")
def test_a_property_leaves_no_callback_that_swallows_the_errors_of_signal_handlers() -> None:
    assert [each for each in gc.callbacks if "gc_cumulative_time" in repr(each)] == []
