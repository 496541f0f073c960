"""Runs a script beside some modules of its own, on engines that are not its forks."""

import sys
import warnings
from pathlib import Path
from textwrap import dedent

import pytest

import parallelz
from parallelz.system.imports import snapshots

ROOT = Path(__file__).parents[2]


def is_of_tests(name):
    file = getattr(sys.modules.get(name), "__file__", None)
    return file is not None and ROOT in Path(file).parents


@pytest.fixture
def run(cluster, cluster_profile_dir, tmp_path, monkeypatch):
    """Return a function that runs a script beside some modules, and returns its warnings."""
    monkeypatch.syspath_prepend(tmp_path)
    names, rc = [], parallelz.Client(profile_dir=cluster_profile_dir)

    # The test modules are the user's own, too, and their functions have names such as `run`.
    # They would count as code that the script calls, depending on which tests were collected.
    def own_snapshots(current=snapshots.current):
        return {name: each for name, each in current().items() if not is_of_tests(name)}

    monkeypatch.setattr(snapshots, "current", own_snapshots)

    def each(f, **options):
        return parallelz.map(f, [1, 2], progress=False, **options)

    def same(f, **options):
        assert each(f, **options) == [f(1), f(2)]

    def run(script, **modules):
        for name, text in modules.items():
            (tmp_path / f"{name}.py").write_text(dedent(text))
        names.extend(modules)
        script = f"import {names[0]}\n{dedent(script)}"
        monkeypatch.setattr(sys.modules["__main__"], "_ih", [script], raising=False)
        main = {"__name__": "__main__", "each": each, "same": same, "folder": tmp_path}
        with parallelz.using(rc), warnings.catch_warnings(record=True) as seen:
            warnings.filters[:] = [each for each in warnings.filters if each[0] == "ignore"]
            warnings.simplefilter("ignore", ResourceWarning)  # about other tests' garbage
            warnings.simplefilter("always", append=True)
            exec(script, main | {"rc": rc})
        return [str(each.message) for each in seen]

    yield run
    rc.close()
    for name in names:
        sys.modules.pop(name, None)
