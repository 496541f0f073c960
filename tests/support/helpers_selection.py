"""Which tests a command runs: plain `pytest` runs the quick ones, and `--all` every one."""

from __future__ import annotations

import inspect
import os
import re
import zlib
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]
RELEASE_TESTS = TESTS / "releases"


def read_list(name: str) -> set[str]:
    """Return the files and test functions that a file in tests/markers names."""
    lines = (TESTS / "markers" / f"{name}.txt").read_text("utf-8").splitlines()
    return {line for line in lines if line and not line.startswith("#")}


SMOKE, SLOW, LONG = read_list("smoke"), read_list("slow"), read_list("long")
ALWAYS = read_list("always")
TURN = int(os.environ.get("PARALLELZ_CI_TURN", 0))  # which quarter of the long tests is spared
SMOKE_FILES = {TESTS.parent / entry.partition("::")[0] for entry in SMOKE}


def default_expression(config: pytest.Config) -> str:
    """Return the markers that a command without `-m` selects."""
    if config.getoption("--all"):
        return ""
    if config.args_source == config.ArgsSource.TESTPATHS and not config.option.keyword:
        return "quick"
    return "not service and not extended"


def is_in_process_folder(path: Path) -> bool:
    """Return whether a file is in `tests/process`, or in the folder `process` of a package."""
    return path.is_relative_to(TESTS) and "process" in path.relative_to(TESTS).parts


def has_no_quick_test(path: Path) -> bool:
    """Return whether that is certain without importing the file, which takes time."""
    return path.match("test_*.py") and is_in_process_folder(path) and path not in SMOKE_FILES


def is_needing(test: pytest.Function, libraries: str) -> bool:
    """Return whether a test needs one of these libraries, which are a regular expression.

    It does if its id or a fixture has that name, or if it or its file's top asks for it.
    """
    if re.search(rf"(?<![a-z])({libraries})", " ".join([test.name, *test.fixturenames]), re.I):
        return True
    asking = rf'(importorskip|needs)\([^)]*"({libraries})'
    return bool(
        re.search(asking, inspect.getsource(test.function), re.I)
        or re.search(rf"^\S.*{asking}", inspect.getsource(test.module), re.I | re.M)
    )


def add_markers(test: pytest.Item) -> None:
    """Mark a test as `slow` or `long` if listed, and as `quick` if plain `pytest` runs it."""
    function = test.nodeid.partition("[")[0]
    names = {test.nodeid, function, function.partition("::")[0]}
    if names & SLOW:
        test.add_marker("slow")
    if names & LONG and not names & ALWAYS and (zlib.crc32(test.nodeid.encode()) + TURN) % 4:
        test.add_marker("long")
    markers = {marker.name for marker in test.iter_markers()}
    if markers & {"service", "extended"}:
        return
    is_cheap = not markers & {"slow", "process"} and not is_in_process_folder(test.path)
    if is_cheap or names & SMOKE or RELEASE_TESTS in test.path.parents:
        test.add_marker("quick")
