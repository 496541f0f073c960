"""A module counts as imported only after its code has run."""

import importlib
import importlib.util
import sys

import pytest

from parallelz.system.python.finished_imports import fully_imported

NAME = "looks_for_itself"


@pytest.fixture(autouse=True)
def _module(tmp_path, monkeypatch):
    code = f"from {fully_imported.__module__} import *\nfound = fully_imported(__name__)"
    (tmp_path / f"{NAME}.py").write_text(code)
    monkeypatch.syspath_prepend(tmp_path)
    yield
    sys.modules.pop(NAME, None)


def test_a_module_is_found_only_after_its_import():
    assert fully_imported(NAME) is None
    assert NAME not in sys.modules
    module = importlib.import_module(NAME)
    assert module.found is None
    assert fully_imported(NAME) is module


def test_a_module_is_found_during_a_reload():
    module = importlib.reload(importlib.import_module(NAME))
    assert module.found is module


def test_a_lazy_module_is_found():
    spec = importlib.util.find_spec(NAME)
    spec.loader = importlib.util.LazyLoader(spec.loader)
    module = sys.modules[NAME] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    assert fully_imported(NAME) is module


def test_a_blocked_module_is_absent():
    sys.modules[NAME] = None
    assert fully_imported(NAME) is None
