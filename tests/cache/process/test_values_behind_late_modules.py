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
