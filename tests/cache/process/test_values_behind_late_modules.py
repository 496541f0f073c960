"""What only a module of the tasks reaches enters the key, but workers leave it as it is."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.process
FORK = pytest.param("fork", marks=pytest.mark.linux(reason="it forks"))

SCRIPT = """
import functools, sys, config, parallelz

def task(x):
    import model
    return model.solve(x)

{set_up}
print(parallelz.map(task, range(3), n=2, cache="cache", context=sys.argv[1], progress=False))
"""
SETTINGS = """
import functools

class Settings:
    rate = 1

    @classmethod
    @functools.cache
    def get(cls):
        return cls()
"""
PLUGIN = """
import functools, config

@functools.cache
def options():
    return {"rate": 1}

config.rate = lambda: options()["rate"]
"""
PLUGINS = """
import sqlite3, weakref

UNITS = weakref.WeakValueDictionary()  # as in a registry of pint
LOG = sqlite3.connect(":memory:")

class Solver: ...

class Euler(Solver):
    def report(self):
        return UNITS, LOG

def rate():
    return 5 * len(Solver.__subclasses__())
"""
GRID = """
import functools

class Grid:
    @functools.cached_property
    def step(self):
        return 5

GRID = Grid()
"""


def run(folder, context, *, config, rate, set_up=""):
    """Run a map whose tasks multiply by the expression `rate`; return its messages."""
    model = f"import config\ndef solve(x): return x * {rate}"
    script = SCRIPT.format(set_up=set_up)
    sources = {"config": config, "plugin": PLUGIN, "model": model, "script": script}
    for name, source in sources.items():
        (folder / f"{name}.py").write_text(source)
    command = [sys.executable, "script.py", context]
    done = subprocess.run(command, cwd=folder, text=True, capture_output=True, check=False)
    assert done.stdout == "[0, 5, 10]\n", done.stderr
    return done.stderr


@pytest.mark.parametrize("context", ["threads", FORK])
@pytest.mark.parametrize(
    "set_up",
    [
        "config.Settings.get().rate = 5\nconfig.rate = lambda: config.Settings.get().rate",
        "import plugin\nplugin.options()['rate'] = 5",
        f"{SETTINGS}\nSettings.get().rate = 5\nconfig.rate = lambda: Settings.get().rate",
    ],
    ids=["in the module", "in a plug-in", "in the script"],
)
def test_a_configured_singleton_keeps_its_settings(tmp_path, context, set_up):
    run(tmp_path, context, config=SETTINGS, rate="config.rate()", set_up=set_up)


def test_an_object_that_changes_by_its_use_keeps_the_hits(tmp_path):
    for message in ("", "Found 3 of 3 results of task in the cache\n"):
        assert run(tmp_path, "spawn", config=GRID, rate="config.GRID.step") == message


@pytest.mark.parametrize("context", ["threads", "spawn"])
@pytest.mark.parametrize(
    ("config", "set_up"),
    [
        ("", "def rate(): return 5 if sys.argv else wandb.rate\nconfig.rate = rate"),
        (PLUGINS, ""),
    ],
    ids=["an undefined name", "a refused value in a subclass"],
)
def test_a_refusal_does_not_stop_the_map(tmp_path, context, config, set_up):
    for is_hit in (False, True):
        said = run(tmp_path, context, config=config, rate="config.rate()", set_up=set_up)
        assert ("Found 3 of 3" in said) == is_hit


@pytest.mark.parametrize("context", [FORK, "spawn", "threads"])
def test_in_the_folder_of_a_late_module_only_the_earlier_files_count(tmp_path, context):
    (tmp_path / "config.py").write_text("import pathlib\nDATA = pathlib.Path('data')")
    (tmp_path / "model.py").write_text(
        "import config\ndef solve(x): return (config.DATA / 'table').read_text()"
    )
    (tmp_path / "sweep.py").write_text(SCRIPT.format(set_up=""))
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "table").touch()

    def is_found_after(name, text):
        (tmp_path / "data" / name).write_text(text)
        command = [sys.executable, "sweep.py", context]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
        return "Found 3 of 3" in done.stderr

    assert not is_found_after("neighbour", "1")  # which C code may read
    assert is_found_after("new", "1")
    assert not is_found_after("neighbour", "2")
