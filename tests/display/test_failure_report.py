"""How errors of engines are written."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from parallelz import RemoteError
from parallelz.display.error_display import FailureReport

TRACEBACK = """\
Traceback (most recent call last):
  File "<%px>", line 1, in <module>
    1 / 0
ZeroDivisionError: division by zero
"""


def test_names_of_errors_can_be_read_on_the_red_ground_of_notebooks(
    capsys: pytest.CaptureFixture[str],
) -> None:
    error = RemoteError("ZeroDivisionError", "division by zero", TRACEBACK)
    FailureReport(SimpleNamespace(colors="Linux")).show([(0, error), (1, error)])
    shown = capsys.readouterr().err
    assert shown.startswith("[error:0-1] the same error on 2 engines:\n")
    assert "\x1b[01mZeroDivisionError\x1b[39;49;00m: division by zero" in shown  # bold only
