"""Every warning has a class of ours, and filters for Python's classes keep working."""

import ast
import warnings
from pathlib import Path

import pytest

import parallelz
from parallelz import ClusterWarning, DataLossWarning, ParallelzWarning
from parallelz.system.output.warn_user import warn_user


@pytest.mark.parametrize("selected", [UserWarning, ParallelzWarning, DataLossWarning])
def test_a_filter_selects_a_warning_by_any_of_its_classes(selected):
    with warnings.catch_warnings(action="ignore"):
        warnings.simplefilter("error", selected)
        warnings.simplefilter("ignore", ClusterWarning)
        warn_user("it takes long", ClusterWarning)
        with pytest.raises(DataLossWarning):
            warn_user("it is lost", DataLossWarning)


def test_no_warning_in_the_source_lacks_its_category():
    lacking = [
        f"{path.name}:{node.lineno}"
        for path in Path(parallelz.__file__).parent.rglob("*.py")
        if "warn" in (text := path.read_text("utf-8"))
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call) and len(node.args) == 1
        if ast.unparse(node.func) in ("warn_user", "warnings.warn")
    ]
    assert not lacking
