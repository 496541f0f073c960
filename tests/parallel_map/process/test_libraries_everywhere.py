"""Each library's container and global generator meets each mechanism that must know it.

The source names libraries in several tables, and a row is easily forgotten in one of them.
"""

import json
import subprocess
import sys
from typing import NamedTuple

import pytest
from helpers_skips import needs
from helpers_variants import extended

from parallelz.pitfalls import library_containers
from parallelz.seeds.seeding import SEEDERS

pytestmark = pytest.mark.process


class Container(NamedTuple):
    """Code that makes `box`, stores the number `k + 1` in it, and adds up its numbers."""

    imports: str
    make: str
    fill: str
    total: str


def item_of(imports, make, total="box.sum()"):
    return Container(imports, make, "box[k] = k + 1", total)


CONTAINERS = {
    "numpy.ndarray": item_of("numpy", "numpy.zeros(9)"),
    "numpy.ma.MaskedArray": item_of("numpy", "numpy.ma.zeros(9)"),
    "array.array": item_of("array", "array.array('d', [0] * 9)", "sum(box)"),
    "pandas.Series": item_of("pandas", "pandas.Series([0] * 9)"),
    "xarray.DataArray": item_of("xarray", "xarray.DataArray([0] * 9)"),
    "polars.Series": item_of("polars", "polars.Series([0] * 9)"),
    "torch.Tensor": item_of("torch", "torch.zeros(9)"),
    "torch.Tensor by a method": Container(
        "torch", "torch.from_numpy(torch.zeros(9).numpy())", "box[k].fill_(k + 1)", "box.sum()"
    ),
    "polars.DataFrame": Container(
        "polars", "polars.DataFrame({'a': [0] * 9})", "box[k, 'a'] = k + 1", "box['a'].sum()"
    ),
    "scipy.sparse.sparray": Container(
        "scipy.sparse", "scipy.sparse.lil_array((9, 9))", "box[k, k] = k + 1", "box.sum()"
    ),
    "scipy.sparse.spmatrix": Container(
        "scipy.sparse", "scipy.sparse.lil_matrix((9, 9))", "box[k, k] = k + 1", "box.sum()"
    ),
    "networkx.Graph": Container(
        "networkx", "networkx.Graph()", "box.add_edge(k, 'end', w=k + 1)", "box.size('w')"
    ),
    "PIL.Image.Image": Container(
        "PIL.Image",
        "PIL.Image.new('L', (9, 1))",
        "box.putpixel((k, 0), k + 1)",
        "sum(box.tobytes())",
    ),
}

DEFINITIONS = """
import {imports}
box = {make}
def fill(k):
    {fill}
def total(_=None):
    return int({total})
"""

ATTEMPTS = """
import json, os, warnings, parallelz
warnings.simplefilter("error", parallelz.CorrectnessWarning)
def attempt(function, items=range(2), run=parallelz.map, n=1, **options):
    try:
        return list(run(function, items, n=n, progress=False, **options))
    except (parallelz.UnsafeMap, parallelz.CorrectnessWarning) as error:
        return type(error).__name__
    except ValueError as error:  # a plain array arrives read-only
        return "UnsafeMap" if "read-only" in str(error) else repr(error)
"""

FILLING = """
assert total() == 0
print(json.dumps(attempt(fill)))
"""

MECHANISMS = """
import lab
found = dict(filled=attempt(fill), filled_elsewhere=attempt(fill, context="spawn"))
found["cached"] = [attempt(total, cache="cache")]
fill(0)
found["cached"].append(attempt(total, cache="cache"))
def made(k):
    box = {make}
    {fill}
    return box
program = os.getpid()
found["checked"] = [
    type(attempt(made, check=2)).__name__,
    attempt(lambda k: made(k + (os.getpid() == program)), check=2),
]
lab.fill(1)
found["in a module"] = attempt(lab.total, context="spawn")
def yielded():
    global box
    box = {make}
    for k in range(3):
        fill(k)
        yield box
found["refilled"] = attempt(lambda box: int({total}), yielded())
print(json.dumps(found))
"""


def output_of(script, folder):
    (folder / "script.py").write_text(script)
    done = subprocess.run(
        [sys.executable, "script.py"], cwd=folder, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_each_container_of_the_source_has_a_row():
    assert library_containers.CONTAINERS.keys() - CONTAINERS.keys() == {"cupy.ndarray"}  # a GPU


@pytest.mark.parametrize("name", ["array.array", "networkx.Graph", "PIL.Image.Image"])
def test_a_filled_container_is_refused(name, tmp_path):
    needs(name.partition(".")[0])
    script = ATTEMPTS + DEFINITIONS.format(**CONTAINERS[name]._asdict()) + FILLING
    assert output_of(script, tmp_path) == "UnsafeMap"


@pytest.mark.extended
@pytest.mark.parametrize("name", CONTAINERS)
def test_each_mechanism_knows_a_container(name, tmp_path):
    needs(name.partition(".")[0])
    parts = CONTAINERS[name]._asdict()
    (tmp_path / "lab.py").write_text(DEFINITIONS.format(**parts))
    script = ATTEMPTS + (DEFINITIONS + MECHANISMS).format(**parts)
    assert output_of(script, tmp_path) == {
        "filled": "UnsafeMap",
        "filled_elsewhere": "UnsafeMap",
        "cached": [[0, 0], [1, 1]],
        "checked": ["list", "CorrectnessWarning"],
        "in a module": [2, 2],
        "refilled": [1, 3, 6],
    }


SCRATCH = """
import networkx, numpy, pathlib
graph = networkx.Graph()
def export(k):
    graph.add_edge(k, "end")
    networkx.write_edgelist(graph, f"{k}.txt")
stored = numpy.ma.masked_array(numpy.memmap("stored", "f8", "w+", shape=2))
def store(k):
    stored[k] = k + 1
print(json.dumps([attempt(export), len(graph), attempt(store), stored.tolist()]))
"""


@pytest.mark.linux(reason="only forks share a memmap")
def test_scratch_space_and_a_container_on_a_file_are_no_obstacle(tmp_path):
    assert output_of(ATTEMPTS + SCRATCH, tmp_path) == [[None] * 2, 0, [None] * 2, [1, 2]]


SHARED_TENSORS = """
import multiprocessing, numpy, torch
found = []
def fill(k):
    box[k] = k + 1
on_file = torch.from_numpy(numpy.memmap("stored", "f4", "w+", shape=2))
raw = torch.frombuffer(multiprocessing.RawArray("f", 2), dtype=torch.float32)
for box in torch.zeros(2).share_memory_(), raw, on_file:
    found.append([attempt(fill), box.tolist()])
box[:] = 0
print(json.dumps([found, attempt(fill, context="spawn")]))
"""


@pytest.mark.linux(reason="only forks share a memmap")
def test_a_torch_tensor_may_be_filled_where_its_memory_is_shared(tmp_path):
    needs("torch")
    found, on_new_processes = output_of(ATTEMPTS + SHARED_TENSORS, tmp_path)
    assert found == [[[None, None], [1, 2]]] * 3
    assert on_new_processes == "UnsafeMap"


class Generator(NamedTuple):
    """Code that defines the functions `seed` and `draw` for a library's global generator."""

    imports: str
    seed: str
    draw: str
    decorator: str = "lambda function: function"


GENERATORS = {
    "random": Generator("random", "random.seed(k)", "random.random()"),
    "numpy": Generator("numpy", "numpy.random.seed(k)", "numpy.random.rand()"),
    "torch": Generator("torch", "torch.manual_seed(k)", "torch.rand(1, dtype=float).item()"),
    "numba": Generator(
        "numba, numpy", "numpy.random.seed(k)", "numpy.random.rand()", "numba.njit"
    ),
    "polars": Generator(
        "polars", "polars.set_random_seed(k)", "str([*polars.Series(range(999)).sample(6)])"
    ),
}

TOOLS = """
import {imports}
@{decorator}
def seed(k):
    {seed}
@{decorator}
def draw():
    return {draw}
"""

SEEDING = """
import pathlib, time, tools
warnings.filterwarnings("ignore", ".*seed", parallelz.CorrectnessWarning)
def differ(draw, name, **options):
    def draw_beside_another(k):
        number = draw()
        pathlib.Path(f"{name} {k}").touch()
        while not pathlib.Path(f"{name} {1 - k}").exists():
            time.sleep(0.01)
        return number
    first, second = attempt(draw_beside_another, n=2, **options)
    return first != second
def own_seed(k):
    tools.seed(k)
    import late
    return tools.draw()
tools.seed(0)
found = {"script": differ(tools.draw, "script")}
import model
found["module"] = differ(model.draw, "module")
found["module elsewhere"] = differ(model.draw, "new", context="spawn")
with parallelz.using(n=1):
    found["data"] = attempt(lambda _: model.DATA) == [model.DATA] * 2
    found["task"] = attempt(own_seed) == [own_seed(0), own_seed(1)]
    seeded = [attempt(lambda _: tools.draw(), seed=1) for _ in range(2)]
    found["seed="] = seeded[0] == seeded[1] != seeded[0][::-1]
print(json.dumps(found))
"""

MODEL = """
import tools
tools.seed(0)
DATA = tools.draw()
def draw():
    return tools.draw()
"""

STUDY = """
import functools, model, tools
DATA = tools.draw()
@functools.cache
def drawn_once():
    return tools.draw()
"""


@pytest.mark.parametrize("name", ["polars", *extended("numba")])
def test_the_seed_of_one_module_reaches_the_data_of_the_next(name, tmp_path):
    needs(name)
    (tmp_path / "tools.py").write_text(TOOLS.format(**GENERATORS[name]._asdict()))
    (tmp_path / "model.py").write_text(MODEL)
    (tmp_path / "study.py").write_text(STUDY)
    script = """
import model, study
def look(_):
    return [model.DATA, study.DATA, study.drawn_once()]
print(json.dumps(attempt(look, context="spawn") == [look(0)] * 2))
"""
    assert output_of(ATTEMPTS + script, tmp_path)


def test_each_generator_of_the_source_has_a_row():
    assert SEEDERS.keys() - GENERATORS.keys() == {"cupy"}  # it needs a GPU


@pytest.mark.parametrize("name", ["numpy", *extended("random", "torch")])
def test_a_seed_never_makes_workers_draw_the_same_numbers(name, tmp_path):
    needs(name)
    (tmp_path / "tools.py").write_text(TOOLS.format(**GENERATORS[name]._asdict()))
    (tmp_path / "model.py").write_text(MODEL)
    (tmp_path / "late.py").touch()
    found = output_of(ATTEMPTS + SEEDING, tmp_path)
    assert found == dict.fromkeys(found, True)


OPTIMA = """
import model
items = [[model.x >= 2], [model.x >= 3]]
print(json.dumps(attempt(model.solve, items, context="spawn")))
"""

PROBLEM = """
import cvxpy
x = cvxpy.Variable()
def solve(constraints):
    return round(cvxpy.Problem(cvxpy.Minimize(cvxpy.square(x - 1)), constraints).solve())
"""


@pytest.mark.extended
def test_the_constraints_of_an_item_bind_the_cvxpy_variable_of_a_module(tmp_path):
    needs("cvxpy")
    (tmp_path / "model.py").write_text(PROBLEM)
    assert output_of(ATTEMPTS + OPTIMA, tmp_path) == [1, 4]
