"""Logs of processes that also log to a terminal."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest
from helpers_systems import is_private

from parallelz.system.output.log_tee import copy_log

NAME = "parallelz.tests.log_copy"


@pytest.fixture
def own() -> Iterator[logging.Logger]:
    logger = logging.getLogger(NAME)
    yield logger
    for handler in logger.handlers[:]:
        logger.removeHandler(handler)
        assert isinstance(handler, logging.StreamHandler)
        with contextlib.suppress(OSError):  # what is buffered cannot be written to a full disk
            handler.stream.close()


def test_only_the_owner_can_read_a_copy(own: logging.Logger, tmp_path: Path) -> None:
    path = tmp_path / "log" / "controller.log"
    copy_log(path, NAME)
    own.warning("said")
    assert path.read_text().endswith(f" W {NAME}: said\n")
    assert is_private(path)
    assert is_private(path.parent)


def test_a_log_that_cannot_be_written_is_only_a_warning(
    own: logging.Logger, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "log").touch()  # where a directory is needed
    copy_log(tmp_path / "log" / "controller.log", NAME)
    assert "controller.log cannot be written" in caplog.text
    assert own.handlers == []


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="this system has no /dev/full")
def test_a_full_disk_leaves_the_terminal_alone(
    own: logging.Logger, capfd: pytest.CaptureFixture[str]
) -> None:
    copy_log(Path("/dev/full"), NAME)
    own.warning("said")
    assert "Traceback" not in capfd.readouterr().err
