"""Reads examples from the manual, so that tests run what users will copy."""

from __future__ import annotations

import os
import re
import sysconfig
from pathlib import Path

import pytest

DOCS = Path(__file__).parents[2] / "docs"


def job_template(page: str, heading: str) -> str:
    """Return the first job script after a heading of a page."""
    section = (DOCS / page).read_text("utf-8").split(f"\n## {heading}\n")[1]
    return re.findall(r"(?s)```\n(#!/bin/sh\n.*?)```", section)[0]


def activate_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    """Put this Python's commands, such as ``ipenginez``, on the path, as users have them."""
    monkeypatch.setenv("PATH", sysconfig.get_path("scripts"), prepend=os.pathsep)
