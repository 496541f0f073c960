"""The checks around the imports that engines share."""

import sys
from types import SimpleNamespace

import pytest

from parallelz.worker.importing import NotShareable, without_own_modules


def test_own_files_are_found_among_unhashable_modules(monkeypatch, tmp_path):
    monkeypatch.setitem(sys.modules, "stub", SimpleNamespace())
    file = tmp_path / "mine.py"
    file.touch()
    with pytest.raises(NotShareable, match=r"mine\.py"), without_own_modules():
        monkeypatch.setitem(sys.modules, "mine", SimpleNamespace(__file__=str(file)))
