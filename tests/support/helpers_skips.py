"""In CI, a skip fails the run unless `.ci/skips.txt` names its reason.

Most reasons there only excuse one section. So each pytest notes which tests it has run, and
which it leaves to others. `.ci/run` compares those notes at its end.
"""

from __future__ import annotations

import re
import uuid
from collections import defaultdict
from importlib.util import find_spec
from pathlib import Path

import pytest

NOTES_VARIABLE = "PARALLELZ_CI_NOTES"  # the directory of the notes; only CI sets it
REASONS = Path(__file__).parents[2] / ".ci" / "skips.txt"


def needs(*libraries: str) -> None:
    """Skip the test as `importorskip` does, but leave the import to its scripts."""
    __tracebackhide__ = True
    for library in libraries:
        if find_spec(library) is None:
            pytest.skip(f"could not import {library!r}")


def excuse_for(reason: str) -> str | None:
    """Return "elsewhere" or "nowhere", which is where such a test runs; None: not listed."""
    for line in REASONS.read_text("utf-8").splitlines():
        if line and not line.startswith("#"):
            where, pattern = line.split(maxsplit=1)
            if re.match(pattern, reason):
                return where
    return None


class SkipCheck:
    def __init__(self, notes: Path) -> None:
        self._notes = notes
        self._ran: set[str] = set()
        self._skipped: defaultdict[str, list[str]] = defaultdict(list)  # tests, by reason

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.pytest_collectreport(report)
        if report.when == "call" and not report.skipped:
            self._ran |= {report.nodeid, report.nodeid.partition("::")[0]}

    def pytest_collectreport(self, report: pytest.CollectReport | pytest.TestReport) -> None:
        if report.skipped:
            reason = "xfail" if hasattr(report, "wasxfail") else report.longrepr[2]
            self._skipped[reason.removeprefix("Skipped: ").split("\n")[0]].append(report.nodeid)

    def _excused(self, where: str | None) -> dict[str, list[str]]:
        return {why: tests for why, tests in self._skipped.items() if excuse_for(why) == where}

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        left = self._excused("elsewhere")
        lines = [f"{test}\t{reason}" for reason, tests in left.items() for test in tests]
        for kind, noted in {"ran": self._ran, "left": lines}.items():
            text = "".join(f"{line}\n" for line in noted)
            (self._notes / f"{uuid.uuid4()}.{kind}").write_bytes(text.encode())
        if self._excused(None):
            session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED

    def pytest_unconfigure(self, config: pytest.Config) -> None:  # below pytest's own summary
        for reason, tests in self._excused(None).items():
            config.get_terminal_writer().line(
                f"FAILED skip that .ci/skips.txt does not list: {reason}"
                f" ({len(tests)} in all, such as {tests[0]})"
            )
