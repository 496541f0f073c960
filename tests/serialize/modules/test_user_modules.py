"""Which modules are the user's own, and so travel with the functions that need them."""

from __future__ import annotations

import functools
import importlib
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from parallelz.serialize.modules import files, user_modules
from parallelz.serialize.modules.bundles import Source
from parallelz.serialize.modules.user_modules import is_own


@pytest.mark.parametrize(
    "directory", ["project", "lib/python3/site-packages", "dist-packages", "target"]
)
def test_only_what_lies_outside_of_every_installation_is_own(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, directory: str
) -> None:
    """Such as packages of the user, of the system, or of a cluster's administrators."""
    (tmp_path / directory).mkdir(parents=True)
    (tmp_path / "target" / "numpy-2.0.dist-info").mkdir(parents=True)  # by pip --target
    name = f"helpers_in_{Path(directory).name.replace('-', '_')}"
    (tmp_path / directory / f"{name}.py").write_text("A = 1")
    monkeypatch.syspath_prepend(tmp_path / directory)
    importlib.import_module(name)
    assert is_own(name) == (directory == "project")


def test_libraries_are_not_own() -> None:
    assert not is_own(np.__name__)
    assert not is_own(functools.__name__)


def test_parallelz_is_not_own_even_if_a_function_imports_a_part_of_it_late(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may be installed from a checkout, as for these tests."""
    late = "parallelz.dashboard.server"
    monkeypatch.delitem(sys.modules, late, raising=False)
    (tmp_path / "imports_late.py").write_text(f"def f():\n    import {late}")
    monkeypatch.syspath_prepend(tmp_path)
    importlib.import_module("imports_late")
    sources = user_modules.current().sources
    assert "imports_late" in sources
    assert not [name for name in sources if name.startswith("parallelz")]


def test_a_module_that_many_files_may_import_is_searched_once(monkeypatch):
    searched = []
    monkeypatch.setattr(files, "find_module", lambda name, _: searched.append(name))
    source = Source("step.py", b"", "def f():\n    import optional_solver", is_package=False)
    files.add_late({f"step_{number}": source for number in range(100)}, [], {})
    assert searched == ["optional_solver"]


DESCENDING = """
import contextlib
from parallelz.serialize.modules.user_modules import is_own

def descend():
    is_own("lab")
    descend()

with contextlib.suppress(RecursionError):
    descend()
"""


def test_a_question_at_the_limit_of_recursion_does_not_hang() -> None:
    """Keys of the cache ask it at each level of a deeply nested object."""
    subprocess.run([sys.executable, "-c", DESCENDING], check=True, timeout=60)
