"""The cache refuses a function whose memoized getter the script has edited, and no other."""

import contextlib
import subprocess
import sys

import pytest

from parallelz import CannotCache
from parallelz.serialize.fingerprints import edited_getters
from parallelz.serialize.fingerprints.calls import CallKeys

START = """
import functools, itertools, time, types

@functools.cache
def settings():
    print("called")
    found = types.SimpleNamespace(rate=1, color="red", solver={"dt": 1})
    found.loaded_ns = time.perf_counter_ns()
    return found

class Config:
    @classmethod
    @functools.cache
    def get(cls):
        return {"rate": 1}

def task(x):
    return x * settings().rate * settings().solver["dt"] * Config.get()["rate"]

task(1)
"""


@pytest.fixture
def keys_after(monkeypatch):
    def keys_after(edit):
        names = {"__name__": "__main__"}
        exec(START + edit, names)
        monkeypatch.setattr(edited_getters, "script_texts", lambda: [START + edit])
        monkeypatch.setattr(edited_getters, "script_globals", lambda: names)
        return CallKeys(names["task"], lambda _: None, {})

    return keys_after


@pytest.mark.parametrize(
    ("edit", "name"),
    [
        ("settings().rate = 5", "rate"),
        ("settings().rate += 1", "rate"),
        ("mine = settings()\nmine.rate = 5", "rate"),
        ("get = settings\nget().rate = 5", "rate"),
        ("setattr(settings(), 'rate', 5)", "rate"),
        ("settings().solver['dt'] = 5", "dt"),
        ("settings().solver.update(dt=5)", "dt"),
        ("Config.get()['rate'] = 5", "rate"),
    ],
)
def test_an_edit_is_refused(keys_after, edit, name):
    with pytest.raises(CannotCache, match=f"your program has set '{name}' in the result of"):
        keys_after(edit)


@pytest.mark.parametrize(
    ("edit", "call_count"),
    [
        ("", 1),
        ("other = types.SimpleNamespace()\nother.rate = 5", 1),
        ("settings().color = 'blue'", 1),
        ("def task(x):\n    settings().rate += x\ntask(1)", 1),
        ("settings().rate = 1", 2),
        ("settings().rate = 1\ndel types", 2),  # the getter now fails
    ],
)
def test_only_a_suspicion_calls_the_getter_again(keys_after, capsys, edit, call_count):
    keys_after(edit)
    assert capsys.readouterr().out.count("called") == call_count


@pytest.mark.process
def test_a_refused_map_leaves_the_edit_in_the_program(back_end, tmp_path):
    maps = """
import parallelz
settings().rate = 5
for context in None, "threads":
    try:
        parallelz.map(task, [1], cache="cache", context=context)
    except parallelz.CannotCache:
        print("refused", task(1))
"""
    (tmp_path / "script.py").write_text(START + maps)
    output = subprocess.check_output([sys.executable, "script.py"], cwd=tmp_path, text=True)
    assert output.count("refused 5") == 2


@pytest.mark.parametrize(
    ("use", "is_refused"),
    [
        ("config()['scale']", False),
        ("config()['scale'] * (lambda get: get()['verbose'])(GET[0])", True),
        ("config()['scale'] * len(str(config()))", True),
    ],
)
def test_an_edit_of_a_key_that_tasks_cannot_read_is_no_obstacle(keys_after, use, is_refused):
    edit = (
        "@functools.cache\ndef config(): return {'scale': 2, 'verbose': False}\n"
        f"def task(x): return x * {use}\nGET = [config]\nconfig()['verbose'] = True"
    )
    with pytest.raises(CannotCache) if is_refused else contextlib.nullcontext():
        keys_after(edit)
