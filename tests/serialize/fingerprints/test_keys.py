"""A key changes with everything that could change a result, and with nothing else."""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import fractions
import hashlib
import importlib
import os
import random
import subprocess
import sys
import threading
from functools import partial
from pathlib import Path
from string import Template
from types import SimpleNamespace
from unittest.mock import patch

import numpy as np
import pandas as pd
import pytest

from parallelz import CannotCache, Reference
from parallelz.serialize.fingerprints.calls import CallKeys
from parallelz.serialize.functions.cache import DefinitionCache
from parallelz.serialize.modules import user_modules
from parallelz.serialize.payload import PLAIN

PROGRAM = Template('''$comment
import contextlib, dataclasses, enum, functools, typing
from pathlib import Path
import numpy as np
import sweep_model

UNUSED = $unused
SCALE = $scale
TABLE = $table
GRID = $grid
NAMES = {$names}
WEIGHTS = np.array([1, $weight], "$dtype")
SETTINGS = {"inputs": [Path(FOLDER, "input.txt")], "folder": Path(FOLDER, "data")}
MISSING = object()

class Colour(enum.Enum):
    RED = $member

class Point(typing.NamedTuple):
    x: int = $field

class Base:
    offset = $class_variable
    @property
    def size(self): return $getter
    @staticmethod
    def unit(): return $static

@dataclasses.dataclass
class Model(Base):
    """$docstring"""
    rate: float = $dataclass_default
    def __call__(self, x):$comment
        return x * self.rate + $method

def logged(function):
    @functools.wraps(function)
    def wrapper(*args):
        return function(*args) + $decorator
    return wrapper

@logged
@functools.lru_cache
def helper(x):
    return x $operator $helper_constant

@functools.singledispatch
def describe(x): return 0
describe.register(int, lambda x: $implementation)

@contextlib.contextmanager
def opened():
    yield $context

def unused(): return $unused

def make(captured):
    def work(first, x, default=$default, *, keyword=$keyword):
        """$docstring"""
        import sweep_late$comment
        class Local:
            factor = $local_class
        with opened() as one:
            return (
                helper(x), describe(x), MODEL(x), sweep_model.f(x), sweep_late.VALUE,$comment
                one, SCALE, TABLE, GRID, NAMES, WEIGHTS, SETTINGS, MISSING, captured, Colour,
                [each + $comprehension for each in GRID[0]], Local, Point,
            )
    return work

MODEL = Model()
MODEL.tuned = $attribute
function = functools.partial(make($closure), $bound)
arguments = ($argument,)
''')

MODULES = {
    "sweep_model": Template(
        "$comment\nfrom pathlib import Path\nimport sweep_base\n"
        "LOADED = Path(__file__).with_name('loaded.txt').read_text()\n"
        "def f(x):\n    '$docstring'\n    return sweep_base.g(x), LOADED, $module\n"
    ),
    "sweep_base": Template("$comment\ndef g(x):\n    return $indirect_module\n"),
    "sweep_late": Template("$comment\nimport sweep_later\nVALUE = $late_module\n"),
    "sweep_later": Template("$comment\nVALUE = $indirect_late_module\n"),
}
FILES = {"input.txt": "file", "data/deep/a.txt": "directory", "loaded.txt": "loaded"}

NUMBERS = ["1", "2", "1.0", "True", "-1"]
RELEVANT = {
    **dict.fromkeys(
        (
            *("scale", "member", "field", "class_variable", "getter", "static", "method"),
            *("dataclass_default", "decorator", "helper_constant", "implementation", "context"),
            *("default", "keyword", "local_class", "comprehension", "attribute", "closure"),
            *("module", "indirect_module", "late_module", "indirect_late_module", "loaded"),
        ),
        NUMBERS,
    ),
    "weight": ["2", "3"],
    "dtype": ["i8", "f8", "u8"],
    "operator": ["+", "-"],
    "table": ["{'a': 1, 'b': 2}", "{'b': 2, 'a': 1}", "{'a': 1, 'b': 3}"],
    "grid": ["[[0] * 2] * 2", "[[0] * 2 for _ in range(2)]", "[(0, 0), (0, 0)]"],
    "bound": ["'x', 1", "x=1", "'x', 2"],
    "argument": [*NUMBERS, "'1'", "[1]", "Model(1)", "Model(2)", "lambda: 1", "lambda: 2"],
}
IRRELEVANT = {
    "file": ["a", "b", "ab"],  # the notes of a result have the files
    "directory": ["a", "b", "ab"],
    "comment": ["", "  # a comment", "\n\n# more lines\n"],
    "docstring": ["One.", "Another."],
    "unused": ["1", "2"],
    "names": ["'a', 'b', 'c', 0, 8, 16", "16, 8, 0, 'c', 'b', 'a'"],
    "script": ["sweep.py", "renamed.py", "<ipython-input-7>"],
}
CHOICES = RELEVANT | IRRELEVANT


def keys_of(function):
    return CallKeys(function, lambda _: None, {})


def key_of(function, *args, **kwargs):
    keys = keys_of(function)
    return keys.digest, keys.key_of((PLAIN, args, kwargs))[0]


def run(source, name="script.py", **names):
    names["__name__"] = "__main__"
    exec(compile(source, name, "exec", dont_inherit=True), names)
    return names


def forget_modules():
    for name in MODULES:
        sys.modules.pop(name, None)
    importlib.invalidate_caches()
    user_modules.end_cell()


@pytest.fixture
def key_for(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setattr(user_modules._watch, "_wanted", {})
    (tmp_path / "data" / "deep").mkdir(parents=True)

    def key_for(chosen):
        for name, text in MODULES.items():
            (tmp_path / f"{name}.py").write_text(text.substitute(chosen))
        for name, knob in FILES.items():
            (tmp_path / name).write_text(chosen[knob])
            os.utime(tmp_path / name, (0, CHOICES[knob].index(chosen[knob])))
        forget_modules()
        names = run(PROGRAM.substitute(chosen), chosen["script"], FOLDER=str(tmp_path))
        return key_of(names["function"], *names["arguments"])

    yield key_for
    forget_modules()


@pytest.mark.parametrize("seed", [1, 2])
def test_one_change_at_a_time_is_a_hit_or_a_miss(key_for, seed):
    draw = random.Random(seed)
    chosen = {name: draw.choice(values) for name, values in CHOICES.items()}
    before = key_for(chosen)
    for name in draw.sample(sorted(CHOICES), len(CHOICES)):
        old = chosen[name]
        chosen[name] = draw.choice([each for each in CHOICES[name] if each != old])
        after = key_for(chosen)
        assert (after == before) == (name in IRRELEVANT), (name, old, chosen[name])
        before = after


def test_other_processes_compute_the_same_key(key_for, tmp_path):
    chosen = {name: values[0] for name, values in CHOICES.items()}
    key_for(chosen)
    source = f"FOLDER = {str(tmp_path)!r}\n{PROGRAM.substitute(chosen)}" + (
        "from parallelz.serialize.fingerprints.calls import CallKeys\n"
        "keys = CallKeys(function, lambda _: None, {})\n"
        "words = {*'abcdefgh'}\n"
        "call = (0, (words, {frozenset(words), ('a', 1), Colour.RED, Point(), Model}), {})\n"
        "print(keys.digest, keys.key_of(call)[0], keys_of_code := CallKeys(\n"
        "    lambda x: x in {'a', 'b', 'c', 'd'}, lambda _: None, {}).digest)\n"
    )
    printed = []
    for number in (1, 2):
        script = tmp_path / f"script{number}.py"
        script.write_text("\n" * number + source)
        env = {**os.environ, "PYTHONHASHSEED": str(number)}
        printed.append(subprocess.check_output([sys.executable, script], env=env))
    assert printed[0] == printed[1]


@dataclasses.dataclass(frozen=True)
class Pair:
    a: object
    b: object


class Names(set):
    pass


def different_values():
    cycle = []
    cycle.append(cycle)
    frame = pd.DataFrame({"a": [1, 2], "b": ["x", "y"]})
    square = np.arange(4).reshape(2, 2)
    return [
        *(1, 1.0, True, 1 + 0j, "1", b"1", bytearray(b"1"), None, 0.0, -0.0, 10**5000),
        *(
            (1,),
            [1],
            {1},
            frozenset([1]),
            {1: 1},
            {1: 1.0},
            ((1,),),
            ([1], [1]),
            [[1]] * 2,
            [[1], [1]],
        ),
        *(("a", "b"), ("ab",), ("a", ("b",)), (), [], {}, set(), cycle, range(1), slice(1)),
        *(np.float64(1), np.float32(1), np.int64(1), np.array(1), np.array([1]), np.bool_(1)),
        *(square, square.T, square.ravel(), square.view("u8"), square[::-1], np.zeros((0, 2))),
        *(np.zeros(9999), np.r_[np.zeros(5000), 1, np.zeros(4998)], np.array([1], object)),
        *(np.ma.array([1, 2], mask=[0, 1]), np.ma.array([1, 2], mask=[1, 0])),
        *(np.timedelta64(1, "s"), np.timedelta64(1, "h"), np.zeros(1, [("a", "i4")])),
        *(frame, frame[["b", "a"]], frame.set_axis([5, 6]), frame.assign(b=["x", "z"])),
        *(frame["a"], frame["a"].rename("c"), frame.astype({"b": "category"})),
        *(decimal.Decimal("1.0"), decimal.Decimal("1.00"), fractions.Fraction(1)),
        *(datetime.date(2000, 1, 1), datetime.date(2000, 1, 2), Pair(1, 2), Pair(2, 1)),
        *(np.random.default_rng(1), np.random.default_rng(2), np.random.SeedSequence(1)),
        *(np.sin, np.cos, abs, len, np.sum, random.random, "a".upper, "b".upper, np, os),
        *(Names("ab"), Names("ac"), {*"ab"}),
        *(partial(max, "key", 1), partial(max, key=1), int, float, str.upper, str.lower),
    ]


def test_values_that_a_function_can_tell_apart_have_different_keys():
    def keys():
        made = keys_of(repr)
        made._made.add = lambda _: True  # no duplicates
        return [made.key_of((PLAIN, (each,), {}))[0] for each in different_values()]

    first = keys()
    assert len(set(first)) == len(first)
    assert keys() == first


def test_keywords_are_not_positional_arguments():
    keys = [key_of(dict, a=1), key_of(dict, b=1), key_of(dict, (), {"a": 1}), key_of(dict, 1)]
    assert len(set(keys)) == len(keys)


def test_it_counts_whether_an_argument_is_a_global_object():
    names = run("ROW = [1]\ndef f(row, other=None): return row is ROW or row is other")
    f, row = names["f"], [1]
    keys = [key_of(f, names["ROW"]), key_of(f, row), key_of(f, row, row), key_of(f, row, [1])]
    assert len(set(keys)) == len(keys)


def test_equal_items_of_a_map_keep_separate_results():
    keys = keys_of(abs)
    found = [keys.key_of((PLAIN, (1,), {}))[0] for _ in range(3)]
    assert len(set(found)) == 3
    assert found[0] == key_of(abs, 1)[1]


@pytest.mark.parametrize("kind", [str, Path])
def test_the_name_of_a_file_is_found_wherever_it_is(kind):
    path = kind("input")
    for holder in [
        path,
        {"a": path},
        {"a": [path]},
        Pair(path, 1),
        np.array([path]),
        lambda: path,
    ]:
        context = keys_of(repr).key_of((PLAIN, (holder,), {}))[1]
        assert "input" in (context.texts if kind is str else context.paths)


def test_a_class_may_say_what_identifies_its_objects():
    source = "class A:\n def __cache_key__(self): return self.n\na = A(); a.n, a.lock = N, LOCK"
    keys = [key_of(repr, run(source, N=n, LOCK=threading.Lock())["a"]) for n in (1, 1, 2)]
    assert keys[0] == keys[1] != keys[2]


LIBRARY_OBJECTS = {
    "attrs": "attrs.make_class('A', ['x'], frozen=True, unsafe_hash=True)(N)",
    "scipy.spatial": "scipy.spatial.KDTree(np.arange(200.0).reshape(-1, 2) * N)",
    "sklearn.feature_extraction.text": (
        "sklearn.feature_extraction.text.TfidfVectorizer(stop_words=['of']).fit(['aa' * N])"
    ),
    "lmfit": "lmfit.create_params(a=N, b=0)",
    "uncertainties": "[x := (u := uncertainties.ufloat)(1, 1), x if N == 1 else u(1, 1)]",
}


@pytest.mark.extended
@pytest.mark.parametrize("library", LIBRARY_OBJECTS)
def test_equal_objects_of_libraries_have_equal_keys_in_other_processes(library):
    pytest.importorskip(library)
    source = (
        f"import numpy as np, {library}\n"
        "from parallelz.serialize.fingerprints.calls import CallKeys\n"
        f"for N in (1, 2): print(CallKeys({LIBRARY_OBJECTS[library]}, bool, {{}}).digest.hex())"
    )
    envs = ({**os.environ, "PYTHONHASHSEED": number} for number in "12")
    one, other = (subprocess.check_output([sys.executable, "-c", source], env=e) for e in envs)
    assert one == other
    assert len(set(one.split())) == 2


def test_the_versions_of_packages_and_their_requirements_count(monkeypatch):
    function = run("def f():\n    import pandas")["f"]
    before = keys_of(function)
    assert {"the version of pandas", "the version of numpy"} <= before.parts.keys()
    assert "the version of scikit-learn" in keys_of(run("def f(): import sklearn")["f"]).parts
    monkeypatch.setattr(pd, "__version__", "0.1")
    assert keys_of(function).digest != before.digest


def test_the_surroundings_count_if_the_code_reads_them(monkeypatch):
    names = run("import os, sys\ndef f(): return sys.argv, os.environ['SIZE']\ndef g(): pass")
    plain, seen = key_of(names["g"]), {key_of(names["f"])}
    monkeypatch.setenv("SIZE", "1")
    seen.add(key_of(names["f"]))
    monkeypatch.setattr(sys, "argv", ["script", "--size=2"])
    seen.add(key_of(names["f"]))
    assert len(seen) == 3
    assert key_of(names["g"]) == plain
    with decimal.localcontext(prec=5):
        assert key_of(names["g"]) != plain


def test_the_working_directory_counts_only_if_the_code_asks_for_it(monkeypatch, tmp_path):
    names = run("import os\ndef f(): return os.getcwd()\ndef g(): return open('a')")
    asking, other = key_of(names["f"]), key_of(names["g"])
    monkeypatch.chdir(tmp_path)
    assert (key_of(names["f"]) == asking, key_of(names["g"]) == other) == (False, True)


def test_a_function_of_numba_counts_by_its_source():
    pytest.importorskip("numba")
    source = "import numba\n@numba.njit\ndef g(x): return x + {}\ndef f(x): return g(x)"
    one, again, two = (key_of(run(source.format(number))["f"]) for number in (1, 1, 2))
    assert one == again != two


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        ("def f(): return LOCK", "the global variable 'LOCK' cannot be checked"),
        ("def f(): return REFERENCE", "Reference to 'a'"),
        ("def f(name): return globals()[name]", r"f uses globals\(\)"),
        ("import importlib\ndef f(name): importlib.import_module(name)", "import_module"),
        ("def f(): import only_on_engines", "imports only_on_engines, which this program"),
        ("import __main__\ndef f(): return __main__.a", "the module __main__"),
    ],
)
def test_what_cannot_be_checked_is_refused(source, reason):
    function = run(source, LOCK=threading.Lock(), REFERENCE=Reference("a"))["f"]
    with pytest.raises(CannotCache, match=reason):
        keys_of(function)


def test_writable_memmaps_are_refused(tmp_path):
    with pytest.raises(CannotCache, match="open for writing"):
        key_of(repr, np.memmap(tmp_path / "out", mode="w+", shape=1))


@pytest.mark.parametrize(
    "source",
    [
        "NAME = 'SIZE'\ndef f(): return os.environ[NAME]",
        "NAMES = ['SIZE']\ndef f(): return [*map(os.getenv, NAMES)]",
        "def f(name='SIZE'): return os.getenv(name)",
        "def f(): return os.path.expandvars('${SIZE}/data')",
    ],
)
def test_an_environment_variable_counts_wherever_its_name_stands(source, monkeypatch):
    function, keys = run(source, os=os)["f"], []
    for size, other in ("11", "12", "22"):
        monkeypatch.setenv("SIZE", size)
        monkeypatch.setenv("OTHER", other)
        keys.append(key_of(function))
    assert keys[0] == keys[1] != keys[2]


@pytest.mark.parametrize("read", ["getattr(m, name)", "vars(m)[name]", "m.get(name)"])
@pytest.mark.usefixtures("key_for")
def test_module_variables_count_if_their_names_are_computed(read, tmp_path, monkeypatch):
    source = "import os\nN = os.environ['SIZE']\ndef get(name): return globals()[name]"
    (tmp_path / "sweep_base.py").write_text(source)
    keys = []
    for size in "112":
        monkeypatch.setenv("SIZE", size)
        forget_modules()
        keys.append(key_of(run(f"import sweep_base as m\ndef f(name): return {read}")["f"]))
    assert keys[0] == keys[1] != keys[2]


@pytest.mark.parametrize("has_init", [True, False], ids=["regular", "namespace"])
@pytest.mark.usefixtures("key_for")
def test_a_word_is_searched_once_as_a_submodule(has_init, tmp_path, monkeypatch):
    (tmp_path / "sweep_lab").mkdir()
    for name in ["early", "late", *["__init__"] * has_init]:
        (tmp_path / f"sweep_lab/{name}.py").write_text("N = 1")
    forget_modules()
    searched, keys = [], []
    spy = SimpleNamespace(find_spec=lambda name, *_: searched.append(name))
    monkeypatch.setattr(sys, "meta_path", [spy, *sys.meta_path])
    source = "import sweep_lab.early\ndef f(x):\n from sweep_lab import late\n return x.word"
    with patch.dict(sys.modules):
        function = run(source)["f"]
        for text in ("N = 1", "N = 1", "N = 2"):
            (tmp_path / "sweep_lab/late.py").write_text(text)
            user_modules.end_cell()
            keys.append(key_of(function))
        user_modules.end_cell()
        user_modules.current()  # as the next task does, also without a cache
    assert keys[0] == keys[1] != keys[2]
    assert searched.count("sweep_lab.word") == len(keys)


@pytest.mark.parametrize(
    "source",
    [
        "def f(x):\n import sweep_lab.inner.late\n return x.data",
        "def f(x):\n from sweep_lab.inner import late\n return x.data",
        "import sweep_lab\ndef f(x):\n from sweep_lab.inner import late\n return x.data",
        "from sweep_base import f",
        "from sweep_base import g as f",
    ],
)
@pytest.mark.usefixtures("key_for")
def test_a_late_import_counts_from_a_folder_without_init(source, tmp_path):
    for name in ("sweep_lab/inner", "sweep_lab/data", "sweep_bare"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "sweep_lab/__init__.py").touch()
    is_top = source.endswith("as f")
    late = tmp_path / ("sweep_bare" if is_top else "sweep_lab/inner") / "late.py"
    (tmp_path / "sweep_base.py").write_text(
        "def f(x):\n from sweep_lab.inner import late\ndef g(x):\n from sweep_bare import late"
    )
    keys = []
    with patch.dict(sys.modules):
        for text in ("N = 1", "N = 1", "N = 2"):
            late.write_text(text)
            forget_modules()
            keys.append(key_of(run(source)["f"]))
    assert keys[0] == keys[1] != keys[2]


@pytest.mark.usefixtures("key_for")
def test_a_late_import_of_a_submodule_counts_after_a_plain_call(tmp_path):
    (tmp_path / "sweep_lab").mkdir()
    (tmp_path / "sweep_lab/__init__.py").touch()
    function, keys = run("def f():\n import sweep_lab.late")["f"], []
    for text in ("N = 1", "N = 2"):
        (tmp_path / "sweep_lab/late.py").write_text(text)
        forget_modules()
        DefinitionCache().definition_of(function)
        assert user_modules.current().sources["sweep_lab.late"].text == text
        keys.append(key_of(function))
    assert keys[0] != keys[1]


@pytest.mark.parametrize("row", [[0], np.zeros(10_000)], ids=["list", "array"])
def test_a_lazy_input_may_change_a_global_object_and_yield_it(row):
    function, found = run("def f(row): return row[0] + len(ROW)", ROW=row)["f"], set()
    for value in (1, 2):
        row[0] = 0
        keys = keys_of(function)
        keys.key_of((PLAIN, (row,), {}))
        row[0] = value
        keys.look_again()
        found.add((keys.digest, keys.key_of((PLAIN, (row,), {}))[0]))
    assert len(found) == 2


def test_an_array_that_all_items_share_is_read_once(monkeypatch):
    shared, keys, read = np.zeros(10_000), keys_of(max), []
    blake2b = hashlib.blake2b

    def counting(data=b"", **options):
        read.append(len(data))
        return blake2b(data, **options)

    monkeypatch.setattr(hashlib, "blake2b", counting)
    found = [keys.key_of((PLAIN, (shared, number), {}))[0] for number in range(3)]
    assert read.count(shared.nbytes) == 1
    assert found[2] == key_of(max, shared.copy(), 2)[1]


def test_the_annotations_of_a_class_count_by_value():
    source = (
        "from typing import *\nimport numpy.typing as npt\n"
        "class Limit:\n    def __init__(self, n): self.n = n\n"
        "class Row:\n    a: Annotated[int, Limit({})]\n    b: Optional['Row']\n"
        "    c: npt.NDArray[float] | None\n    d: Callable[[int], Literal['x']]\n"
    )
    programs = [run(source.format(number)) for number in (1, 1, 2)]
    one, again, two = (key_of(names["Row"]) for names in programs)
    assert one == again != two
