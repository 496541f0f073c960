"""The notes on a map's error appear only where they are true."""

import pickle
import sys
import threading
from types import ModuleType

import pytest

from parallelz import EngineError, RemoteError, SerializationError
from parallelz.parallel_map import map_errors
from parallelz.serialize import payload

HEAD = """
import json, os, shutil, sys
from subprocess import run

def helper(path):
    path.write_text("done")

def f(k):
    """
WRITING = [
    "open(k, 'w')",
    "print(1, file=k.open(mode='ab'))",
    "h5py.File(k, 'r+')",
    "np.savetxt(k, [1])",
    "table.to_csv(k)",
    "json.dump(1, k)",
    "run(['solver', k])",
    "os.system(k)",
    "shutil.copy(k, 'out')",
    "helper(k)",
]
READING = [
    "return 1 / k",
    "return open(k).read()",
    "return json.load(open(k, 'rb'))",
    "return h5py.File(k, 'r')",
    "return pd.to_datetime(k.rename('w')).copy()",
    "return model.run(json.dumps(k))",
    "sys.stderr.write(k)",
]


def notes_of(error):
    return getattr(error, "__notes__", [])


@pytest.mark.parametrize("body", WRITING + READING)
@pytest.mark.parametrize("make", [lambda: RemoteError("OSError", "bad"), EngineError])
def test_only_a_function_that_writes_gets_one_note_on_cut_files(body, make, monkeypatch):
    script = ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", script)
    exec(HEAD + body, vars(script))
    error = make()
    for _ in range(2):
        map_errors.note_cut_files(error, script.f)
    assert ["incomplete" in note for note in notes_of(error)] == [True] * (body in WRITING)


class Refusing:
    def __init__(self, error):
        self.error = error

    def __reduce__(self):
        raise self.error


def refusal_of(value):
    with pytest.raises(SerializationError) as raised:
        payload.dump(value)
    return raised.value


def advice_on(error):
    for _ in range(2):
        map_errors.suggest_threads(error)
    return notes_of(error)


def test_what_cannot_be_pickled_belongs_inside_the_function():
    (note,) = advice_on(refusal_of(Refusing(pickle.PicklingError("an open raster"))))
    assert "inside the function" in note
    assert "threads" not in note


def test_a_lock_gets_only_the_advice_on_threads():
    (note,) = advice_on(refusal_of(threading.Lock()))
    assert 'context="threads"' in note


def test_other_errors_of_serialization_get_no_advice_to_open_files():
    assert not advice_on(refusal_of(k for k in "has advice of its own"))
    assert not advice_on(refusal_of(Refusing(MemoryError())))
    assert not advice_on(SerializationError("the fields of Point have other sizes"))
