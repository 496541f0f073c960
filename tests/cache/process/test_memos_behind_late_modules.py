"""A cached map keeps the values of memoized methods that only a module of the tasks calls."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.process

CONFIG = """
import functools

class Settings:
    rate = 1

    @classmethod
    @functools.cache
    def get(cls):
        return cls()

class Lab:
    @functools.cache
    def options(self):
        return {"scale": 1}

LAB = Lab()
LAB.options()["scale"] = 10
"""
MODEL = """
from config import LAB, Settings

def solve(x):
    return x * Settings.get().rate * LAB.options()["scale"]
"""
SCRIPT = """
import sys, config, parallelz

def task(x):
    import model
    return model.solve(x)

config.Settings.get().rate = 5
print(parallelz.map(task, range(3), n=2, cache="cache", context=sys.argv[1], progress=False))
print(config.Settings.get().rate)
"""


@pytest.mark.parametrize(
    "context", ["threads", pytest.param("fork", marks=pytest.mark.linux(reason="it forks"))]
)
def test_a_configured_singleton_keeps_its_settings(tmp_path, context):
    for name, source in {"config": CONFIG, "model": MODEL, "script": SCRIPT}.items():
        (tmp_path / f"{name}.py").write_text(source)
    command = [sys.executable, "script.py", context]
    printed = subprocess.check_output(command, cwd=tmp_path, text=True)
    assert printed.splitlines() == ["[0, 50, 100]", "5"]
