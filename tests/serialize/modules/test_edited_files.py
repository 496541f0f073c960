"""An edit of a module's file after its import is noticed, whatever its bytecode cache says."""

import importlib
import importlib.util
import py_compile
import sys

import pytest

from parallelz.serialize.modules import user_modules
from parallelz.serialize.modules.files import has_changed
from parallelz.warning_categories import CorrectnessWarning


@pytest.fixture
def file(tmp_path, monkeypatch):
    (tmp_path / "edited_lab.py").write_text("RATE = 1")
    monkeypatch.syspath_prepend(tmp_path)
    yield tmp_path / "edited_lab.py"
    sys.modules.pop("edited_lab", None)


@pytest.mark.parametrize("has_bytecode", [True, False])
def test_an_edit_counts_until_the_module_is_reloaded(file, monkeypatch, has_bytecode):
    monkeypatch.setattr(sys, "dont_write_bytecode", not has_bytecode)
    module = importlib.import_module("edited_lab")
    assert not has_changed(module.__spec__)
    file.write_text("RATE = 200")
    if has_bytecode:
        py_compile.compile(str(file))  # as a second run of the script does
    assert has_changed(module.__spec__)
    assert not has_changed(importlib.reload(module).__spec__)


def test_an_edit_between_finding_and_running_a_module_does_not_count(file):
    spec = importlib.util.find_spec("edited_lab")
    file.write_text("RATE = 200")
    spec.loader.exec_module(importlib.util.module_from_spec(spec))
    assert not has_changed(spec)


def test_the_warning_does_not_say_that_forks_run_the_edit(file):
    importlib.import_module("edited_lab")
    file.write_text("RATE = 200")
    with pytest.warns(CorrectnessWarning, match="Workers that are not forks use the new file"):
        user_modules.current()
