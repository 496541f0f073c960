"""Maps in programs that have used ``pip install --target``."""

import subprocess
import sys

import pytest
from helpers_targets import install

pytestmark = pytest.mark.process


def output_of(folder, source):
    (folder / "main.py").write_text(source)
    command = [sys.executable, "main.py"]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def test_settings_of_modules_beside_installed_packages_reach_workers(tmp_path):
    install(tmp_path, "lab_units", {"lab/units.py": "KILO = 1000"})
    (tmp_path / "lab" / "mine.py").write_text("OFFSET = 0")
    (tmp_path / "scale.py").write_text(
        "from lab import mine, units\nGAIN = 1\n"
        "def weigh(x): return GAIN * x * units.KILO + mine.OFFSET"
    )
    source = """
import parallelz, scale, lab.mine
scale.GAIN, lab.mine.OFFSET = 2, 7
print(parallelz.map(scale.weigh, [3], n=1, context="spawn"))
"""
    assert output_of(tmp_path, source) == "[6007]"


def test_the_cache_sees_edits_of_a_helper_beside_installed_packages(tmp_path):
    install(tmp_path, "gauges", {"gauges.py": ""})
    (tmp_path / "scale.py").write_text("import tuning\ndef gain(): return tuning.gain()")
    source = """
import parallelz, scale
def weigh(x): return scale.gain() * x
print(parallelz.map(weigh, [3], n=1, cache=True))
"""
    for gain in (2, 100):
        (tmp_path / "tuning.py").write_text(f"def gain(): return {gain}")
        assert output_of(tmp_path, source) == f"[{3 * gain}]"


def test_kept_workers_find_a_target_that_is_added_and_filled_later(tmp_path):
    install(tmp_path / "download", "gauges", {"gauges.py": "def read(x): return -x"})
    source = """
import importlib, os, sys, parallelz
def spawned(function): return parallelz.map(function, [3], n=1, context="spawn")
sys.path.insert(0, os.path.abspath("libs"))
spawned(abs), spawned(abs)  # the cluster of the second is kept
os.rename("download", "libs")
importlib.invalidate_caches()
import gauges
print(spawned(gauges.read))
"""
    assert output_of(tmp_path, source) == "[-3]"


def test_a_target_does_not_replace_a_library_that_was_imported_earlier(tmp_path):
    install(tmp_path / "libs", "gauges", {"gauges.py": "", "pytest.py": ""})
    source = """
import os, sys, parallelz, pytest
sys.path.insert(0, os.path.abspath("libs"))
def files(_):
    import gauges, pytest
    return gauges.__file__, pytest.__file__
print(parallelz.map(files, [0], n=1, context="spawn") == [files(0)])
"""
    assert output_of(tmp_path, source) == "True"


def test_running_engines_get_a_package_that_is_installed_after_their_first_map(tmp_path):
    install(tmp_path / "download", "gauges", {"gauges.py": "K = 1\ndef read(x): return K * x"})
    (tmp_path / "mine.py").write_text("def same(x): return x")
    source = """
import importlib, os, sys, parallelz, mine
sys.path.insert(0, os.path.abspath("libs"))
with parallelz.using(n=1):
    parallelz.map(mine.same, [3])
    os.rename("download", "libs")
    importlib.invalidate_caches()
    import gauges
    gauges.K = 2
    print(parallelz.map(gauges.read, [3]))
"""
    assert output_of(tmp_path, source) == "[6]"
