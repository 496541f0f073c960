"""Which files count as installed, in site folders and beside the user's modules in a target."""

import importlib
import os
import subprocess
import sys

import pytest
from helpers_targets import install

from parallelz.system.imports import snapshots
from parallelz.system.imports.installations import is_installed, stays_installed, targets


@pytest.fixture
def target(tmp_path, monkeypatch):
    (folder := tmp_path / "libs").mkdir()
    monkeypatch.syspath_prepend(folder)
    return folder


def installed_among(folder, *files):
    return [file for file in files if is_installed(str(folder / file))]


def test_a_site_folder_counts_by_its_whole_name(tmp_path):
    files = ["site-packages/a.py", "lib/dist-packages/a/b.py", "my-site-packages/a.py"]
    assert installed_among(tmp_path, *files) == files[:2]


def test_a_target_may_be_named_like_a_site_folder(tmp_path, monkeypatch):
    install(folder := tmp_path / "my-site-packages", "gauges", {"gauges.py": ""})
    monkeypatch.syspath_prepend(folder)
    assert installed_among(folder, "gauges.py", "mine.py") == ["gauges.py"]


def test_only_listed_modules_and_packages_of_a_target_are_installed(target):
    install(target, "gauges", {"gauges.py": ""})
    install(target, "scikit_dial", {"dial/__init__.py": "", "dial/face.py": ""})
    theirs = ["gauges.py", "dial/__init__.py", "dial/face.py", "dial/generated/table.py"]
    mine = ["mine.py", "gauges/mine.py", "auges.py", "dial.py", "dial_tools/face.py"]
    assert installed_among(target, *theirs, *mine) == theirs


def test_a_namespace_package_may_hold_the_users_modules_too(target):
    install(target, "lab_optics", {"lab/optics/__init__.py": ""})
    install(target, "lab_units", {"lab/units.py": ""})
    theirs = ["lab/optics/__init__.py", "lab/optics/generated.py", "lab/units.py"]
    assert installed_among(target, *theirs, "lab/mine.py", "lab/mine/__init__.py") == theirs


def test_a_record_may_quote_its_paths(target):
    install(target, "odd", {"scripts/a,b.py": "", "c,d.py": ""})
    files = ["scripts/a,b.py", "c,d.py"]
    assert installed_among(target, *files, "scripts/mine.py", "c") == files


@pytest.mark.parametrize("about", ["old-1.0.dist-info", "old-1.0-py3.11.egg-info"])
def test_any_module_may_belong_to_a_package_without_a_record(target, about):
    install(target, "gauges", {"gauges.py": ""})
    (target / about).mkdir()
    assert is_installed(str(target / "unlisted.py"))


def test_an_editable_install_leaves_the_project_to_the_user(target):
    (target / "project.egg-info").mkdir()
    assert str(target) not in targets()
    install(target, "gauges", {"gauges.py": ""})
    assert installed_among(target, "gauges.py", "project/__init__.py") == ["gauges.py"]


def test_packages_count_that_are_installed_after_the_first_look(target):
    assert not stays_installed(str(target / "mine.py"))  # as the import hook asks
    install(target, "lab_units", {"lab/units.py": ""})
    assert is_installed(str(target / "lab" / "units.py"))
    install(target, "lab_optics", {"lab/optics.py": ""})
    assert installed_among(target, "lab/optics.py", "mine.py") == ["lab/optics.py"]
    install(target, "gauges", {"gauges.py": ""})
    assert is_installed(str(target / "gauges.py"))


def test_a_folder_that_a_map_has_taken_for_the_users_stays_so(target):
    assert not is_installed(str(target / "mine.py"))
    install(target, "gauges", {"gauges.py": ""})
    assert not is_installed(str(target / "gauges.py"))


def test_a_folder_becomes_a_target_while_it_is_on_the_path(target):
    assert str(target) not in targets()
    install(target, "gauges", {"gauges.py": ""})
    assert str(target) in targets()


def test_relative_folders_stay_the_users(tmp_path, monkeypatch):
    install(tmp_path / "libs", "gauges", {"gauges.py": ""})
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend("libs")
    assert not is_installed(str(tmp_path / "libs" / "gauges.py"))
    assert "libs" not in targets()


def test_a_target_may_end_with_a_slash(tmp_path, monkeypatch):
    install(tmp_path, "gauges", {"gauges.py": ""})
    monkeypatch.syspath_prepend(f"{tmp_path.as_posix()}/")  # on Windows, too
    assert installed_among(tmp_path, "gauges.py", "mine.py") == ["gauges.py"]


def test_entries_that_python_ignores_do_no_harm(target, tmp_path, monkeypatch):
    install(target, "gauges", {"gauges.py": ""})
    install(ignored := tmp_path / "ignored", "dial", {"dial.py": ""})
    odd = [ignored, None, [], b"/bytes", str(tmp_path / "missing"), str(target / "gauges.py")]
    monkeypatch.setattr(sys, "path", [*odd, str(target)])
    assert is_installed(str(target / "gauges.py"))
    assert targets() == (str(target),)


@pytest.mark.parametrize(
    ("other", "size", "stays"),
    [
        ("fast.so", 10**7, True),
        ("fast.pyd", 10**7, True),
        ("fast.so", 10, False),
        ("a.py", 10**7, False),
    ],
)
def test_only_large_compiled_libraries_are_expected_to_stay(target, other, size, stays):
    install(target, "dial", {"dial/__init__.py": "", f"dial/{other}": ""}, size=size)
    assert stays_installed(str(target / "dial" / "__init__.py")) == stays


def test_a_small_package_has_a_snapshot_in_case_its_target_leaves_the_path(target):
    install(target, "vendored_gauges", {"vendored_gauges.py": "RATE = 1"})
    try:
        importlib.import_module("vendored_gauges")
        assert snapshots.snapshot_of("vendored_gauges")
    finally:
        del sys.modules["vendored_gauges"]


@pytest.mark.slow
@pytest.mark.parametrize("is_absolute", [True, False])
def test_packages_in_pythonpath_get_no_snapshot(tmp_path, is_absolute):
    install(tmp_path / "libs", "gauges", {"gauges.py": ""})
    (tmp_path / "libs" / "mine.py").touch()
    source = (
        "import parallelz, gauges, mine\n"
        "from parallelz.system.imports.snapshots import snapshot_of\n"
        "assert snapshot_of('mine') and not snapshot_of('gauges')"
    )
    entry = f"{tmp_path / 'libs'}{os.sep}" if is_absolute else "libs"
    path = os.pathsep.join([entry, *filter(None, [os.environ.get("PYTHONPATH")])])
    variables = os.environ | {"PYTHONPATH": path}
    subprocess.run([sys.executable, "-c", source], cwd=tmp_path, env=variables, check=True)
