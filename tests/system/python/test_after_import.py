"""Functions that are called after the import of a module."""

from __future__ import annotations

import importlib
import importlib.util
import sys
from pathlib import Path

import pytest

from parallelz.system.python.after_import import call_after_import


def test_a_function_is_called_after_the_import_also_if_somebody_looked_for_the_module_before(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "awaited_module.py").write_text("value = 1\n")
    (tmp_path / "other_module.py").write_text("value = 2\n")
    monkeypatch.syspath_prepend(tmp_path)
    found: list[int] = []
    call_after_import(
        "awaited_module", lambda: found.append(sys.modules["awaited_module"].value)
    )
    assert importlib.util.find_spec("awaited_module") is not None
    importlib.import_module("other_module")
    assert found == []
    importlib.import_module("awaited_module")
    assert found == [1]


def test_a_module_that_is_not_installed_is_missed_as_ever() -> None:
    call_after_import("missing_module", lambda: None)
    with pytest.raises(ModuleNotFoundError, match="No module named 'missing_module'"):
        importlib.import_module("missing_module")


def test_now_calls_a_function_at_once_only_if_its_module_is_imported() -> None:
    called: list[str] = []
    call_after_import("missing_module", lambda: called.append("missing"), now=True)
    call_after_import(__name__, lambda: called.append("later"))
    call_after_import(__name__, lambda: called.append("now"), now=True)
    assert called == ["now"]
