"""Objects whose class another Python has compiled, or that rows show, keep their data."""

from __future__ import annotations

import copy
import dataclasses
import enum
import json
import pickle
import sys
import uuid
import warnings
from types import SimpleNamespace

import pytest

from parallelz import CorrectnessWarning, SerializationError
from parallelz.client.cache.results import add_hits, submission_of_hits
from parallelz.client.results.outcomes import outcome_of
from parallelz.client.saved.completion import _calls_of
from parallelz.client.wire.outgoing.slicing import PreparedTask
from parallelz.serialize import payload
from parallelz.serialize.by_value import class_states
from parallelz.serialize.fingerprints.calls import NO_CONTEXT, CallKeys
from parallelz.serialize.functions.definitions import define
from parallelz.serialize.namespace.injected import InjectedGlobals, use_injected_globals
from parallelz.serialize.reducers.code import PYTHON
from parallelz.serialize.stored.data_only import DataReader
from parallelz.serialize.stored.reading import own_classes
from parallelz.serialize.stored.stand_ins import description_of

IMPORTS = """
from collections import Counter, OrderedDict, namedtuple
from dataclasses import InitVar, dataclass
from enum import Enum, IntEnum, IntFlag
from typing import ClassVar, NamedTuple
"""
METHOD = " def cost(self): return 1\n"
FIELDS = " y: int\n x: int\n"  # not in the order of the alphabet
FIT = "@dataclass\nclass Fit:\n" + FIELDS
FROZEN = FIT.replace("dataclass", "dataclass(frozen=True, slots=True)")
TUPLE = "class Fit(NamedTuple):\n" + FIELDS
INIT = " def __init__(self, y, x): self.y, self.x = y, x\n"
PLAIN = "class Fit:\n" + INIT
LISTED = " def __getstate__(self): return [self.x, self.y]\n"
REDUCED = " def __reduce__(self): return Fit, (self.y, self.x)\n"
NAMED = "Fit(y=1, x=2)"


@pytest.fixture
def run():
    """Return a function that runs a new script, and returns its globals."""

    def run(source):
        names = {"__name__": "__main__"}
        use_injected_globals(InjectedGlobals(names))
        exec(compile(IMPORTS + source, "<script>", "exec", dont_inherit=True), names)
        return names

    before = use_injected_globals(InjectedGlobals({}))
    with warnings.catch_warnings(action="error"):
        yield run
    use_injected_globals(before)


def stored(value, python="3.99"):
    """Return a fake of another process's pickle: its classes have unknown ids."""
    pickled, buffers = payload.pickle_in(*payload.dump(value))
    data = bytes(pickled).replace(b"\x04" + PYTHON.encode(), b"\x04" + python.encode())
    for class_id in list(class_states._by_id):
        data = data.replace(class_id.encode(), uuid.uuid4().hex.encode())
    return data, buffers


def loaded(parts):
    with own_classes(allows_stand_ins=True):
        return payload.load_parts(*parts)


def data_in(parts, labels=(), classes=None):
    reader = DataReader(labels, classes or {})
    with reader.reading():
        return reader.loads(parts[0], buffers=parts[1])


def stand_in(run, source, value, way):
    """Store an object, and read it in a program without its class in one of four ways."""
    names = run(f"{source}{METHOD}def make(): return {value}")
    result = names["make"]()
    if way in ("load", "rows of a local class"):
        parts = stored(result) if way == "load" else stored(result, PYTHON)
        run("")
        return loaded(parts) if way == "load" else data_in(parts)
    keys = CallKeys(names["make"], lambda _: None, {})
    classes = {label: description_of(kind) for label, kind in keys.classes.items()}
    classes = json.loads(json.dumps(classes)) if way == "rows" else {}
    return data_in((keys.pickled(result, NO_CONTEXT), []), keys.parts, classes)


with_a_shape = pytest.mark.parametrize("way", ["load", "rows", "rows of a local class"])


@with_a_shape
@pytest.mark.parametrize(
    ("source", "value", "text", "base"),
    [
        (TUPLE, "Fit(1, 2)", NAMED, tuple),
        ("class Fit(namedtuple('Fit', 'y x')):\n", "Fit(1, 2)", NAMED, tuple),
        (PLAIN, "Fit(1, 2)", NAMED, object),
        (PLAIN + " __slots__ = 'y', 'x'\n", "Fit(1, 2)", NAMED, object),
        (PLAIN + REDUCED, "Fit(1, 2)", "Fit(args=(1, 2))", object),
        (FIT + REDUCED, "Fit(1, 2)", "Fit(args=(1, 2))", object),
        (FIT + LISTED, "Fit(1, 2)", "Fit(state=[2, 1])", object),
        ("class Fit(Enum):\n A = 1, 'a'\n", "Fit.A", "<Fit.A: (1, 'a')>", enum.Enum),
        ("class Fit(str, Enum):\n A = 'a'\n", "Fit.A", "<Fit.A: 'a'>", str),
        ("class Fit(IntEnum):\n A = 1\n", "Fit.A", "<Fit.A: 1>", enum.IntEnum),
        ("class Fit(IntFlag):\n A = 1\n B = 2\n", "Fit(3)", "<Fit.A|B: 3>", enum.IntFlag),
        ("class Fit(float):\n", "Fit(1.5)", "Fit(1.5)", float),
        ("class Fit(str):\n", "Fit('a')", "Fit('a')", str),
        ("class Fit(list):\n", "Fit([1])", "Fit([1])", list),
        ("class Fit(set):\n", "Fit([1])", "Fit({1})", set),
        ("class Fit(Counter):\n", "Fit('aa')", "Fit({'a': 2})", dict),
        ("class Fit(OrderedDict):\n", "Fit(a=1)", "Fit({'a': 1})", dict),
        ("class Fit(KeyError):\n", "Fit('a')", "Fit('a')", KeyError),
        (
            "class Fit(float):\n def __reduce__(self): return Fit, ('1.5',)\n",
            "Fit(1.5)",
            "Fit(args=('1.5',))",
            object,
        ),
    ],
)
def test_a_stand_in_has_the_data_and_the_built_in_base(run, source, value, text, base, way):
    found = stand_in(run, source, value, way)
    assert (repr(found), isinstance(found, base)) == (text, True)
    assert not dataclasses.is_dataclass(found)
    with pytest.raises(AttributeError, match=r"no 'cost'.* define Fit in this program"):
        found.cost()
    assert repr(copy.deepcopy(found)) == repr(payload.load(*payload.dump(found))) == text


@with_a_shape
@pytest.mark.parametrize(
    "source",
    [
        FIT,
        FROZEN,
        FIT.replace("dataclass", "dataclass(slots=True)"),
        FROZEN + " limit: ClassVar[int] = 3\n scale: InitVar[int] = 1\n",
        FIT.replace("Fit", "Base") + "class Fit(Base):\n",
    ],
)
def test_a_dataclass_stays_one(run, source, way):
    first, second = stand_in(run, source, "[Fit(1, 2), Fit(1, 2)]", way)
    assert (repr(first), [*dataclasses.asdict(first).items()]) == (NAMED, [("y", 1), ("x", 2)])
    assert first == second


@pytest.mark.parametrize(
    ("source", "value", "text"),
    [
        (FIT, "Fit(1, 2)", NAMED),
        (TUPLE, "Fit(1, 2)", NAMED),
        (PLAIN, "Fit(1, 2)", NAMED),
        (FROZEN, "Fit(1, 2)", "Fit(state=[1, 2])"),
        ("class Fit(namedtuple('Fit', 'y x')):\n", "Fit(1, 2)", "Fit(args=(1, 2))"),
        ("class Fit(Enum):\n A = 1\n", "Fit.A", "Fit(args=(1,))"),
        ("class Fit(list):\n", "Fit([1])", "Fit(items=[1])"),
        ("class Fit(dict):\n", "Fit(a=1)", "Fit(items={'a': 1})"),
    ],
)
def test_an_old_cache_names_only_the_values_whose_fields_are_certain(run, source, value, text):
    found = stand_in(run, source, value, "old rows")
    assert repr(found) == text
    assert dataclasses.is_dataclass(found) == (source == FIT)


def test_all_objects_of_a_stored_class_share_one_stand_in(run):
    kind = run(FIT)["Fit"]
    parts = [stored(kind(k, k)) for k in range(2)]
    run("")
    assert type(loaded(parts[0])) is type(loaded(parts[1]))


def test_a_fitting_class_wins_and_the_same_python_gets_the_stored_class(run):
    value = run(FIT + METHOD)["Fit"](1, 2)
    foreign, native = stored(value), stored(value, PYTHON)
    names = run("")
    assert loaded(native).cost() == 1
    assert not hasattr(loaded(foreign), "cost")
    exec(FIT, names)
    assert type(loaded(foreign)) is names["Fit"]


def test_a_class_that_does_not_fit_gets_a_warning_and_a_stand_in(run):
    parts = stored(run(FIT)["Fit"](1, 2))
    run(FIT + " z: int")
    with pytest.warns(CorrectnessWarning, match="fields were"):
        assert repr(loaded(parts)) == NAMED


def test_a_stand_in_in_a_variable_does_not_count_as_the_programs_class(run):
    parts = stored(run(PLAIN)["Fit"](1, 2))
    names = run("")
    names["Fit"] = type(loaded(parts))
    with own_classes(), pytest.raises(SerializationError, match="Define Fit in this program"):
        payload.load_parts(*parts)


def test_rows_run_no_stored_code_and_leave_the_program_alone(run):
    source = "LIMIT = 3\n" + PLAIN + " def __setstate__(self, state): raise SystemExit(LIMIT)\n"
    kind = run(source)["Fit"]
    kind.table = bytes(100_000)  # so that the class is pickled in place
    parts = stored(kind(1, 2), PYTHON)
    names = run("")
    assert (repr(data_in(parts)), "LIMIT" in names) == (NAMED, False)


def test_rows_do_not_import_a_module_that_no_key_names(tmp_path, monkeypatch):
    (tmp_path / "late_lab.py").write_text("raise SystemExit")
    monkeypatch.syspath_prepend(tmp_path)
    data = b"\x80\x02clate_lab\nFit\n)\x81" + pickle.dumps({"y": 1, "x": 2}, 2)[2:-1] + b"b."
    assert (repr(data_in((data, []))), "late_lab" in sys.modules) == (NAMED, False)


@pytest.mark.parametrize("description", [None, [], {}, dict.fromkeys(description_of(int), 1)])
def test_a_damaged_description_counts_as_none(run, description):
    names = run(FIT + "def make(): return Fit(1, 2)")
    keys = CallKeys(names["make"], lambda _: None, {})
    parts = keys.pickled(names["make"](), NO_CONTEXT), []
    assert repr(data_in(parts, keys.parts, {"Fit": description})) == NAMED


@pytest.mark.parametrize("is_hit", [False, True])
def test_a_stand_in_is_never_a_cache_hit(run, is_hit):
    data, buffers = stored(run(FIT)["Fit"](1, 2))
    run("")
    add_hits(tasks := submission_of_hits("fit"), [(data, buffers)])
    if not is_hit:
        tasks.session_id = "of the history"
    outcome = outcome_of(SimpleNamespace(shown_id=int), tasks, 0)
    assert "Define Fit" in str(outcome.error) if is_hit else repr(outcome) == NAMED


def test_a_stand_in_is_never_an_argument_in_resubmit(run):
    data, buffers = stored((payload.PLAIN, (run(FIT)["Fit"](1, 2),), {}))
    run("")
    assert repr(loaded((data, buffers))[1][0]) == NAMED
    task = PreparedTask(define("abs", payload.dump(abs)), payload.Payload(data, buffers), None)
    with pytest.raises(SerializationError, match=r"nothing was submitted.*Define Fit"):
        _calls_of(SimpleNamespace(about=SimpleNamespace(name="fits")), {0: task})
