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


OPTICS = """
import array
INDEX, GAIN, OPTIONS, TABLE = 1, 1, {"offset": 0}, array.array("i", [0] * 2000)
_is_ready = False
def set_gain(gain):
    global GAIN
    GAIN = gain
def path(length):
    global _is_ready
    if not _is_ready:
        import builtins
        builtins.device, _is_ready = 0, True
    return device + length * INDEX * GAIN + OPTIONS["offset"] + TABLE[0]
"""


def test_settings_in_a_target_that_the_program_adds_reach_workers_and_the_cache(tmp_path):
    install(tmp_path / "libs", "optics", {"optics/__init__.py": OPTICS})
    source = """
import os, sys, parallelz
sys.path.insert(0, os.path.abspath("libs"))
import optics
def compare(run, **options):
    got = run(optics.path, [2], **options)
    assert got == [optics.path(2)], got
def compare_all():
    compare(parallelz.map, n=1, context="spawn")
    compare(parallelz.map, n=1, cache="cache")
    compare(view.map_sync)
os.environ["PYTHONPATH"] = sys.path[0]  # so these engines take it for installed
with parallelz.Cluster(n=1, profile_dir="profile") as rc:
    del os.environ["PYTHONPATH"]
    view = rc.load_balanced_view()
    compare_all()
    optics.INDEX, optics.OPTIONS["offset"], optics.TABLE[0] = 3, 100, 1000
    optics.set_gain(5)
    compare_all()
    optics.INDEX = 1
    compare_all()
"""
    output_of(tmp_path, source)


METALS = """
import sqlite3, time
UNIT, _factor, loaded, _db, last_call = "m", 1, "", None, 0.0
def set_unit(unit):
    global UNIT, _factor
    UNIT, _factor = unit, {"m": 1, "mm": 1000}[unit]
def length(name):
    global loaded, _db, last_call
    if name != loaded:
        loaded, _db = name, sqlite3.connect(":memory:")
    last_call = time.time()
    return _db.execute("select length(?)", [name]).fetchone()[0] * _factor, UNIT
"""


def test_a_target_keeps_its_bookkeeping_and_sends_all_that_a_setter_assigns(tmp_path):
    install(tmp_path / "libs", "metals", {"metals.py": METALS})
    source = """
import os, sys, parallelz
sys.path.insert(0, os.path.abspath("libs"))
import metals
metals.set_unit("mm")
metals.length("tin")
def measure(name):
    print("computing")
    return metals.length(name)
print(parallelz.map(measure, ["tin"], n=1, context="spawn", cache="cache"))
"""
    assert output_of(tmp_path, source) == "computing\n[(3000, 'mm')]"
    assert output_of(tmp_path, source) == "[(3000, 'mm')]"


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


def test_the_cache_sees_edits_of_files_that_a_record_only_claims(tmp_path):
    # pip has skipped the user's folder, and has listed a dependency's files of that name.
    install(tmp_path, "gauges", {"utils/__init__.py": "", "utils/late.py": ""})
    source = """
import parallelz, utils
def weigh(x):
    from utils.late import OFFSET
    print("computing")
    return utils.GAIN * x + OFFSET
print(parallelz.map(weigh, [3], n=1, cache="cache"))
"""
    steps = [(2, 0, "computing\n[6]"), (5, 0, "computing\n[15]"), (5, 1, "computing\n[16]")]
    for gain, offset, expected in [*steps, (5, 1, "[16]")]:
        (tmp_path / "utils" / "__init__.py").write_text(f"GAIN = {gain}" + "#" * gain)
        (tmp_path / "utils" / "late.py").write_text(f"OFFSET = {offset}" + "#" * offset)
        assert output_of(tmp_path, source) == expected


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
