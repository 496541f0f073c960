"""A hit needs the files that its task has used, and an engine that agreed with the key."""

from __future__ import annotations

import hashlib
import io
import os
import pkgutil
import random
import re
import shutil
import subprocess
import sys
import textwrap
import warnings
from contextlib import redirect_stderr
from pathlib import Path

import numpy as np
import pytest
from helpers_variants import BARE, extended

import parallelz
from parallelz import Cache, Client, PerformanceWarning
from parallelz.cache import messages
from parallelz.cache.watching.file_events import HASHED_BYTES_MAX
from parallelz.client.cache import surroundings
from parallelz.serialize.fingerprints import uses
from parallelz.serialize.fingerprints.calls import CallKeys

pytestmark = [
    pytest.mark.process,
    pytest.mark.filterwarnings("ignore::ResourceWarning"),
    pytest.mark.filterwarnings("ignore:a cached result of f comes from an external program"),
]

IMPORTS = """
import functools, glob, os, shutil, sqlite3, subprocess, tempfile
from pathlib import Path
import numpy as np
def shell(line):
    with tempfile.TemporaryDirectory(dir='.') as d:
        return subprocess.run(line, shell=True, cwd=d, capture_output=True, text=True).stdout
"""


def function(source, **names):
    names["__name__"] = "__main__"
    code = compile(IMPORTS + textwrap.dedent(source), "script.py", "exec", dont_inherit=True)
    exec(code, names)
    return names["f"]


class Project:
    """A working directory of the client and of the engines, with a cache inside."""

    told_by_two_maps = 1  # a client gives each warning once

    def __init__(self, client, monkeypatch):
        self.client, self._monkeypatch = client, monkeypatch
        self.told = ""  # the warnings so far

    def enter(self, folder):
        self._monkeypatch.chdir(folder)
        self.client[:].apply_sync(os.chdir, str(folder))

    def run(self, f, items):
        """Return the values, and how many of them were cached."""
        with warnings.catch_warnings(
            record=True, action="always", category=PerformanceWarning
        ) as told:
            outcome = self._map(f, items)
        self.told += "".join(f"{each.message}\n" for each in told)
        return outcome

    def _map(self, f, items):
        result = self.client.load_balanced_view().map_async(f, items, cache="cache")
        return result.get(), result.cached_count


class BareProject(Project):
    """The same for `parallelz.map` on bare forks, which needs no client."""

    told_by_two_maps = 2

    def enter(self, folder):
        self._monkeypatch.chdir(folder)

    def _map(self, f, items):
        messages._map_counts.clear()  # each stands for a new run, which prints its line
        with redirect_stderr(io.StringIO()) as said:
            values = parallelz.map(f, items, n=2, cache="cache", progress=False)
        found = re.search(r"Found (\d+) of", said.getvalue())
        return values, int(found[1]) if found else 0


def fake_laptop(monkeypatch):
    """Let the client believe that it is on another host, and keep it from looking at files."""
    monkeypatch.setattr(surroundings, "host_id", lambda: "laptop")
    monkeypatch.setattr(surroundings, "working_directory", lambda: "/only/on/the/laptop")
    monkeypatch.delattr(surroundings.Files, "local")


only_shared = pytest.mark.parametrize("project", ["shared"], indirect=True)
only_local = pytest.mark.parametrize("project", ["shared", BARE], indirect=True)
only_engines = pytest.mark.parametrize(
    "project", ["shared", *extended("remote")], indirect=True
)
only_remote = pytest.mark.parametrize("project", ["remote"], indirect=True)


@pytest.fixture(params=["shared", BARE, *extended("remote")])
def project(rc, tmp_path, monkeypatch, request):
    (tmp_path / "project").mkdir()
    if request.param == "bare":
        request.getfixturevalue("no_cluster")
        made = BareProject(None, monkeypatch)
        made.enter(tmp_path / "project")
        yield made
        return
    if request.param == "remote":
        fake_laptop(monkeypatch)
    before = rc[:].apply_sync(os.getcwd)[0]
    with Client(rc.connection.origin) as client:
        made = Project(client, monkeypatch)
        made.enter(tmp_path / "project")
        yield made
    rc[:].apply_sync(os.chdir, before)


def write(name, text):
    """Write a file in such a way that its size and time tell nothing."""
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(str(text))
    os.utime(name, (10**9, 10**9))


WAYS = {
    "open": "return open(f'in/{n}/a.txt').read()",
    "pathlib": "return Path('in', str(n), 'a.txt').read_text()",
    "absolute": "return open(os.path.abspath(f'in/{n}/a.txt')).read()",
    "numpy": "return int(np.loadtxt(f'in/{n}/a.txt'))",
    "glob": "return [open(p).read() for p in sorted(glob.glob(f'in/{n}/*.txt'))]",
    "rglob": "return [p.read_text() for p in sorted(Path(f'in/{n}').rglob('*.txt'))]",
    "listdir": "return sorted(os.listdir(f'in/{n}'))",
    "exists": "return os.path.exists(f'in/{n}/b.txt')",
    "program": "return shell(f'cat ../in/{n}/a.txt')",
    "memoized": "return load(f'in/{n}/a.txt')",
    "output": "shutil.copy(f'in/{n}/a.txt', f'out/{n}.txt')",
    "renamed": "shutil.copy(f'in/{n}/a.txt', f'{n}~'); os.replace(f'{n}~', f'out/{n}.txt')",
    "pandas": "import pandas; return [*pandas.read_csv(f'in/{n}/a.txt')]",
    "polars": "import polars; return polars.read_csv(f'in/{n}/a.txt').columns",
    "pyarrow": "import pyarrow.csv; return pyarrow.csv.read_csv(f'in/{n}/a.txt').column_names",
}
LIBRARIES = ["pandas", "polars", "pyarrow"]
READER = """
@functools.cache
def load(name):
    return open(name).read()
def f(n):
    try:
        {}
    except OSError:
        return "missing"
"""


def change_one(draw, project):
    """Change, swap, move or delete one input or output, or the whole project."""
    names = [f"in/{n}/{name}.txt" for n in range(2) for name in "aab"]
    one, other = draw.choices([*names, "out/0.txt", "out/1.txt"], k=2)
    action = draw.choice(["change", "change", "swap", "move", "delete", "copy the project"])
    if action == "copy the project":
        project.enter(shutil.copytree(".", f"{os.getcwd()}+"))
    elif action == "change" or not os.path.exists(one):
        write(one, f"{draw.randrange(10)}\n")
    elif action == "delete":
        os.remove(one)
    elif action == "swap" and os.path.exists(other) and one != other:
        for old, new in ((one, "swapped"), (other, one), ("swapped", other)):
            os.rename(old, new)
    else:
        os.replace(one, other)
    return action, one, other


@pytest.mark.parametrize("seed", [1, *extended(2)])
@pytest.mark.parametrize("way", [*list(WAYS)[: -len(LIBRARIES)], *extended(*LIBRARIES)])
def test_after_any_change_a_cached_map_equals_a_plain_one(project, way, seed):
    if way == "polars" and isinstance(project, BareProject):
        pytest.skip("the plain loop starts the threads of polars, after which no map forks")
    if way in LIBRARIES:
        pytest.importorskip(way)
    draw, source = random.Random(f"{way} {seed}"), READER.format(WAYS[way])
    f, steps = function(source), []
    for n in range(2):
        write(f"in/{n}/a.txt", f"{n}\n")
    os.mkdir("out")
    for _ in range(10):
        values, _ = project.run(f, range(2))
        outputs = {path: path.read_text() for path in Path("out").iterdir()}
        assert project.run(f, range(2)) == (values, 2), steps
        assert values == [*map(function(source), range(2))], steps
        assert outputs == {path: path.read_text() for path in Path("out").iterdir()}, steps
        steps.append(change_one(draw, project))
    assert not project.told


@pytest.mark.parametrize(
    "source",
    [
        "def f(n): return open(os.path.join('in', f'{n}.txt')).read()",
        "@functools.cache\ndef g(p): return open(p).read()\ndef f(n): return g(f'in/{n}.txt')",
        "def f(n):\n with tempfile.TemporaryDirectory() as d:\n"
        "  return open(shutil.copy(f'in/{n}.txt', d)).read()",
        "def f(n):\n open('log', 'a').write('ran')\n return open(f'in/{n}.txt').read()",
    ],
)
def test_only_the_item_of_a_changed_file_runs_again_and_why_names_it(project, source):
    f = function(source)
    for n in range(3):
        write(f"in/{n}.txt", n)
    assert project.run(f, range(3)) == (["0", "1", "2"], 0)
    write("in/0.txt", 9)
    write("in/2.txt", 2)
    assert project.run(f, range(3)) == (["9", "1", "2"], 2)
    if project.client is not None:
        assert project.client.why(-1).endswith(f"not in the cache: in{os.sep}0.txt has changed")
    write("in/0.txt", 0)
    assert project.run(f, range(3)) == (["0", "1", "2"], 3)
    assert [each.result_count for each in Cache("cache").list()] == [3]


UNSEEN = """
import ctypes
def read(name):
    library, prefix = ("ucrtbase", "_") if os.name == "nt" else (None, "")
    libc, text = ctypes.CDLL(library), ctypes.create_string_buffer(9)
    if (file := libc[prefix + "open"](os.fsencode(name), 0)) >= 0:
        libc[prefix + "read"](file, text, 9)
        libc[prefix + "close"](file)
    return text.value.decode()
"""


@pytest.mark.parametrize(
    ("source", "item"),
    [
        ("def f(name): return read(name)", "data/a.bin"),
        ("def f(row): return read(row['file'][0])", {"file": [Path("data/a.bin")]}),
        ("def f(_): return read('data/a.bin')", 0),
        ("NAMES = ['data/a.bin']\ndef f(n): return read(NAMES[n])", 0),
        ("def f(name): return read(f'data/{name}.bin')", "a"),
        ("def f(pattern): return read(pattern.replace('*', 'a'))", "data/*.bin"),
    ],
)
def test_strings_count_for_code_that_is_not_observed(project, source, item):
    f = function(UNSEEN + source)
    assert project.run(f, [item]) == ([""], 0)
    for text in "12":
        write("data/a.bin", text)
        assert [project.run(f, [item]) for _ in range(2)] == [([text], 0), ([text], 1)]


STAGED = """with tempfile.TemporaryDirectory(dir='.') as d:
  {}
  return subprocess.check_output(['sh', '-c', 'cat I*' + {!r}], cwd=d, text=True)"""


@pytest.mark.parametrize(
    "body",
    [
        STAGED.format("os.symlink(f'../run {n}/INPUT', d + '/I')", ""),
        STAGED.format("os.symlink(os.path.abspath(f'run {n}'), d + '/I')", "/INPUT"),
        STAGED.format("shutil.copy(f'{d}/../run {n}/INPUT', d)", ""),
        STAGED.format("os.link(f'run {n}/INPUT', d + '/I')", ""),
        "return subprocess.check_output('cat I*', shell=True, cwd=f'run {n}').decode()",
        "return shell(f'cat \"../run {n}/INPUT\"')",
        "env = {'PATH': os.path.abspath('B'.lower())}\n"
        " with tempfile.TemporaryDirectory() as d:\n"
        "  return subprocess.check_output(f'sim{n}', env=env, cwd=d).decode()[0]",
        "return shell(f'IFS=,; set a,../work-packages/a{n}; set $1; cat $2')",
        "return open(f'work-packages/a{n}').read()",
        "return Path(f'latest{n}').resolve().read_text()",
        "return '2' if os.access(f'version{n + 2}', os.R_OK) else '1'",
    ],
)
@pytest.mark.posix(reason="it runs a Bourne shell")
def test_links_and_programs_count_with_what_they_lead_to(project, body):
    f = function(f"def f(n):\n {body}")
    for text in "12":
        for name in ("run 0/INPUT", "work-packages/a0", f"version{text}"):
            write(name, text)
        write("b/sim0", f"#!/bin/sh\necho {text}")
        os.chmod("b/sim0", 0o700)
        os.symlink(f"version{text}", "new")
        os.replace("new", "latest0")
        assert [project.run(f, [0]) for _ in range(2)] == [([text], 0), ([text], 1)]


# This comes before the test of netCDF4, whose import makes all folders count.
BESIDE_A_LABEL = """
import cv2
from cv2 import imread as load
def f(name):
    label = Path("in", name + ".txt").read_text()
    return label, int({}.mean())
"""


@pytest.mark.extended
@only_local
@pytest.mark.parametrize(
    ("image", "level", "cached_count"),
    [
        ("cv2.imread(f'in/{name}.png')", 200, 0),
        ("load(f'in/{name}.png')", 200, 0),
        ("cv2.flip(np.full((2, 2), 10.0), 0)", 10, 1),
    ],
)
def test_an_image_beside_its_label_counts_if_opencv_reads(project, image, level, cached_count):
    cv2 = pytest.importorskip("cv2")
    f = function(BESIDE_A_LABEL.format(image))
    write("in/cell.txt", "dark")
    cv2.imwrite("in/cell.png", np.full((2, 2), 10, np.uint8))
    assert project.run(f, ["cell"]) == ([("dark", 10)], 0)
    cv2.imwrite("in/cell.png", np.full((2, 2), 200, np.uint8))
    assert project.run(f, ["cell"]) == ([("dark", level)], cached_count)


@pytest.mark.extended
def test_netcdf_files_count_under_computed_names(project):
    netcdf = pytest.importorskip("netCDF4")
    f = function("import netCDF4\ndef f(n):\n with netCDF4.Dataset(f'{n}.nc') as d: return d.v")
    for text in "12":
        with netcdf.Dataset("0.nc", "w") as file:
            file.v = text
        assert [project.run(f, [0]) for _ in range(2)] == [([text], 0), ([text], 1)]


MEMOS = """
@functools.cache
def table(): return [*map(int, open("levels" + str(1) + ".txt"))]
@functools.cache
def lowest(): return min(table())
@functools.cache
def highest(): return max(table())
@functools.cache
def square(n): return n * n
def f(n): return [lowest, highest][n % 2]() * square(1) if n < 8 else square(1)
"""


def test_a_memo_gets_the_files_of_the_memos_that_it_calls_and_no_others(project):
    f = function(MEMOS)
    for low, high, cached_count in [(1, 2, 0), (5, 6, 8)]:
        write("levels1.txt", f"{low}\n{high}")
        assert project.run(f, range(16)) == ([low, high] * 4 + [1] * 8, cached_count)


def test_outputs_that_the_function_names_do_not_outdate_each_other(project):
    f = function("NAMES = ['a', 'b']\ndef f(n): Path(NAMES[n]).write_text(f'{n}')")
    assert [project.run(f, [0, 1])[1] for _ in range(2)] == [0, 2]
    os.remove("a")
    assert (project.run(f, [0, 1])[1], Path("a").read_text()) == (1, "0")


@pytest.mark.posix(reason="it runs a Bourne shell")
def test_the_output_of_a_program_is_written_again_when_its_input_changes(project):
    f = function("def f(n): shell(f'cat ../{n}.in > ../{n}.out')")
    for text in "ab":
        write("0.in", text)
        assert [project.run(f, [0])[1] for _ in range(2)] == [0, 1]
        assert Path("0.out").read_text() == text


SOLVERS = [
    "subprocess.run('cat i*', shell=True, cwd=case, stdout=open(case / 'log', 'w'))",
    "subprocess.run('cat i* > log', shell=True, cwd=case)",
    "subprocess.run(['sh', '../solve', '.'], cwd=case, stdout=open(case / 'log', 'w'))",
    "os.system(f'sh solve {case} > {case}/log')",
    "os.system(f'sh solve $(dirname {case}/mesh) > {case}/log')",
    "with chdir(case): os.system('sh ../solve . > log')",
]


@pytest.mark.parametrize("solver", SOLVERS)
@pytest.mark.posix(reason="it runs a Bourne shell")
def test_the_folder_of_a_program_counts_although_it_has_the_log(project, solver):
    source = f"def f(case):\n {solver}\n return (case / 'log').read_text()"
    f, cases = function(f"from contextlib import chdir\n{source}"), [Path("a"), Path("b")]
    write("solve", "cat $1/i*; echo $$ > $1/output")
    for name in ("a/i1", "a/mesh", "b/i1", "b/mesh"):
        write(name, 1)
    assert [project.run(f, cases) for _ in range(2)] == [(["1", "1"], 0), (["1", "1"], 2)]
    for name, text in (("b/i1", "2"), ("b/i2", "22")):
        write(name, 2)
        assert [project.run(f, cases) for _ in range(2)] == [(["1", text], 1), (["1", text], 2)]
    os.remove("b/i1")
    assert project.run(f, cases) == (["1", "2"], 1)
    assert not project.told


@pytest.mark.posix(reason="it runs a Bourne shell")
def test_a_program_in_the_working_directory_is_not_stored(project):
    f = function("def f(n): return subprocess.getoutput('sh solve')")
    write("solve", "cat input")
    for text in "12":
        write("input", text)
        assert project.run(f, [0]) == ([text], 0)
    assert project.told.count("Run it in a folder of its own") == project.told_by_two_maps


@pytest.mark.posix(reason="it runs a Bourne shell")
def test_logs_of_other_tasks_in_the_folder_of_a_program_do_not_count(project):
    run = "subprocess.run(['sh', 'solve'], cwd='case', stdout=open(f'case/{n}.log', 'w'))"
    f = function(f"def f(n):\n {run}\n return open(f'case/{{n}}.log').read()[0]")
    write("case/solve", "cat input; echo $$")
    for text in "12":
        write("case/input", text)
        found = [project.run(f, range(count)) for count in (4, 6, 6)]
        assert found == [([text] * 4, 0), ([text] * 6, 4), ([text] * 6, 6)]
    assert not project.told


@pytest.mark.posix(reason="it runs a Bourne shell")
def test_a_file_that_a_program_changes_may_be_an_input_until_it_creates_it(project):
    f = function(
        "def f(c): subprocess.run(['sh', 'solve'], cwd=c, stdout=open(c + '/log', 'w'))"
    )
    write("case/solve", "echo + >> restart")
    write("case/restart", "")
    assert [project.run(f, ["case"])[1] for _ in range(2)] == [0, 0]
    assert "case/restart changed while they ran" in project.told
    os.remove("case/restart")
    assert [project.run(f, ["case"])[1] for _ in range(2)] == [0, 1]


@pytest.mark.posix(reason="it runs a Bourne shell")
@pytest.mark.parametrize(
    ("line", "compared"),
    [
        ("subprocess.run(['sh', '-c', ':'], cwd='case')", "only the files in case"),
        ("shell(':')", "no file"),
    ],
)
def test_a_hit_of_a_program_says_once_what_was_compared(project, line, compared):
    f = function(f"def f(n): {line}")
    write("case/deck", "")
    with warnings.catch_warnings(action="always"):
        assert project.run(f, [1, 2])[1] == 0
        assert not project.told
        assert [project.run(f, [1, 2])[1] for _ in range(2)] == [2, 2]
    count = project.told.count(f"it has compared {compared}.")
    assert count == project.told.count("\n") == 1


@pytest.mark.posix(reason="it runs a Bourne shell")
def test_beside_a_path_a_changed_file_counts_but_a_new_one_does_not(project):
    f = function("def f(p): return shell(f'cd ..; cat {p} $(dirname {p})/$(echo common)')")
    paths = [Path("papers", name) for name in "abc"]
    for each in (*paths[:2], "papers/common"):
        write(each, 1)
    assert project.run(f, paths[:2]) == (["11"] * 2, 0)
    write(paths[2], 1)
    assert project.run(f, paths) == (["11"] * 3, 2)
    write("papers/common", 2)
    assert project.run(f, paths) == (["12"] * 3, 0)
    os.remove("papers/common")
    assert project.run(f, paths) == (["1"] * 3, 0)


@pytest.mark.posix(reason="it runs a Bourne shell")
def test_a_new_file_that_is_named_after_a_path_repeats_only_that_item(project):
    f = function("def f(p): return shell(f'cat $(echo {p.absolute()} | sed s/shp$/prj/)')")
    paths = [Path("maps", name) for name in ("a.1.shp", "b.shp")]
    for each in paths:
        write(each, 1)
    assert project.run(f, paths) == (["", ""], 0)
    write("maps/a.2.shp", 1)
    write("maps/b.prj", 2)
    assert project.run(f, paths) == (["", "2"], 1)
    assert project.run(f, paths) == (["", "2"], 2)


@pytest.mark.posix(reason="it runs a Bourne shell")
def test_a_new_file_counts_if_the_program_gets_the_folder_of_a_path(project):
    f = function("def f(p): return shell(f'ls {p.parent.absolute()}').split()")
    write("papers/a", 1)
    assert project.run(f, [Path("papers/a")]) == ([["a"]], 0)
    write("papers/b", 1)
    assert project.run(f, [Path("papers/a")]) == ([["a", "b"]], 0)


@pytest.mark.posix(reason="it runs a Bourne shell")
def test_a_program_may_overwrite_only_the_output_of_its_own_item(project):
    f = function("""
        def f(name):
            source, target = map(os.path.abspath, (name, name + '.out'))
            with tempfile.TemporaryDirectory() as empty:
                subprocess.run(['cp', source, target], cwd=empty)
    """)
    for text in "12":
        write("a", text)
        assert [project.run(f, ["a"])[1] for _ in range(2)] == [0, 1]
    assert not project.told
    write("a.out", "by hand")
    assert project.run(f, ["a"])[1] == 0
    assert "a.out changed while they ran. If it is an output" in project.told


def test_the_style_of_figures_counts_only_for_tasks_that_draw(project):
    matplotlib = pytest.importorskip("matplotlib")
    drawing = function("import matplotlib\ndef f(k): return matplotlib.rcParams[k]")
    plain = function("def f(k): return k")
    for width, cached_count in ((3, 0), (4, 1)):
        with matplotlib.rc_context({"lines.linewidth": width}):
            assert project.run(drawing, ["lines.linewidth"]) == ([width], 0)
            assert project.run(plain, [1]) == ([1], cached_count)


def test_a_task_that_changes_its_input_is_not_stored(project):
    f = function("def f(p): p.write_text(p.read_text() + '+')")
    write("count", "")
    assert [project.run(f, [Path("count")])[1] for _ in range(2)] == [0, 0]
    assert project.told.count("count changed while they ran") == project.told_by_two_maps


def test_only_the_folders_of_packages_are_ignored_among_settings_and_caches(tmp_path):
    here = uses.Surroundings(str(tmp_path))
    names = [".config/my_lab/a.toml", ".cache/my_lab/a.npy", ".cache/numpy/a", ".cache"]
    assert [here.is_ignored(f"/home/u/{name}") for name in names] == [False, False, True, True]


@only_engines
def test_a_seeded_function_of_a_library_depends_on_the_file_that_it_finds(project):
    view = project.client.load_balanced_view(seed=1, cache="cache")
    for rows in ([1, 2], [3, 4, 5]):
        np.savetxt("table.gz", rows)
        assert view.map_sync(np.loadtxt, ["table"])[0].tolist() == rows


def test_a_database_counts(project):
    f = function(
        "def f(n): return sqlite3.connect(f'{n}.db').execute('select * from t').fetchall()"
    )
    connection = f.__globals__["sqlite3"].connect("0.db", isolation_level=None)
    connection.executescript("pragma journal_mode=wal; create table t(x)")
    for count in (1, 2):
        connection.execute("insert into t values (1)")
        assert project.run(f, [0]) == ([[(1,)] * count], 0)
    connection.close()


def test_a_database_counts_for_all_tasks_that_use_a_memoized_engine(project):
    pytest.importorskip("sqlalchemy")
    f = function("""
        import sqlalchemy
        @functools.cache
        def engine():
            return sqlalchemy.create_engine("sqlite:///rates.db")
        def f(n):
            with engine().connect() as connection:
                return connection.exec_driver_sql("select count(*) from t").scalar()
    """)
    connection = f.__globals__["sqlite3"].connect("rates.db", isolation_level=None)
    connection.execute("create table t(x)")
    for count in (1, 2):
        connection.execute("insert into t values (1)")
        assert project.run(f, range(6)) == ([count] * 6, 0)
    assert project.run(f, range(6)) == ([2] * 6, 6)
    connection.close()


@pytest.mark.parametrize("read", ["open(f'{n}.txt').read()", "read('0.txt')"])
@only_shared
def test_files_that_only_the_engines_have_are_not_stored(project, tmp_path, read):
    f = function(f"{UNSEEN}def f(n): return {read}")
    project.client[:].apply_sync(os.chdir, str(tmp_path))
    for text in "12":
        write(tmp_path / "0.txt", text)
        assert project.run(f, [0]) == ([text], 0)
    assert f"disagree on 0.txt: it works in {tmp_path}, and you in" in project.told
    write("0.txt", "2")  # an equal copy is as good
    assert [project.run(f, [0])[1] for _ in range(2)] == [0, 1]


@pytest.mark.parametrize("name", ["'CACHE_UNIT'", "name"])
@only_shared
def test_an_environment_variable_that_engines_lack_is_named(project, name, monkeypatch):
    f = function(f"def f(name): return os.environ.get({name})")
    assert [project.run(f, ["CACHE_UNIT"])[1] for _ in range(2)] == [0, 1]
    monkeypatch.setenv("CACHE_UNIT", "km")
    assert [project.run(f, ["CACHE_UNIT"])[1] for _ in range(2)] == [0, 0]
    assert "disagree on the environment variable CACHE_UNIT" in project.told


@pytest.fixture
def module(project, monkeypatch, request):
    name = f"cached_{hashlib.md5(request.node.name.encode()).hexdigest()}"
    monkeypatch.syspath_prepend(os.getcwd())

    def load(source):
        Path(f"{name}.py").write_text(source)
        return pkgutil.resolve_name(name)

    yield load
    del sys.modules[name]


@pytest.mark.filterwarnings("ignore:f uses what your program has changed in a module")
@only_engines
def test_a_module_variable_that_engines_do_not_have_is_named(project, module):
    lab = module("import math\nN = math.floor(1.5)\ndef f(x): return x * N")
    assert [project.run(lab.f, [1]) for _ in range(2)] == [([1], 0), ([1], 1)]
    vars(lab).update(N=2)
    view = project.client.load_balanced_view(cache="cache")
    with pytest.warns(PerformanceWarning, match=f"{lab.__name__}.N has another value on an"):
        assert view.apply_sync(lab.f, 1) == 1  # a single call does not bring the change
    assert [project.run(lab.f, [1]) for _ in range(2)] == [([2], 0), ([2], 1)]


@pytest.mark.parametrize(
    "loader",
    [
        "DATA = None\ndef load():\n global DATA\n DATA = DATA or read()\n return DATA",
        "def load(kept={}):\n if not kept: kept[0] = read()\n return kept[0]",
    ],
)
@only_shared
def test_data_that_an_engine_keeps_counts_for_later_tasks(project, module, loader):
    lab = module(
        f"def read(): return open('%d' % len('')).read()\n{loader}\nf = lambda _: load()"
    )
    write("0", "old")
    assert [project.run(lab.f, range(n))[1] for n in (8, 9, 9)] == [0, 8, 9]
    assert not project.told
    write("0", "new")
    assert project.run(lab.f, range(9))[1] == 0
    assert "disagree on 0, which has changed since the engine used it" in project.told


KEEPERS = [
    "class A:\n def load(s):\n  if not hasattr(s, 'd'): s.d = read()\n  return s.d",
    "class A:\n def __init__(s): s.d = {}\n"
    " def load(s): return s.d.get(0) or s.d.setdefault(0, read())",
    "class A:\n d = functools.cached_property(lambda s: read())\n def load(s): return s.d",
]


@pytest.mark.parametrize("keeper", KEEPERS)
@only_shared
def test_data_that_an_object_keeps_counts_for_later_tasks(project, keeper):
    read = "def read(): return open('%d' % len('')).read()"
    f = function(f"{read}\n{keeper}\na = A()\nf = lambda _: a.load()")
    write("0", "old")
    assert [project.run(f, range(n))[1] for n in (8, 9, 9)] == [0, 8, 9]
    assert not project.told
    write("0", "new")
    values, found = project.run(f, range(9))
    assert found == 0
    assert values == ["new"] * 9 if "cached_property" in keeper else "disagree" in project.told


@pytest.mark.parametrize("keeper", KEEPERS)
@pytest.mark.parametrize("project", [BARE], indirect=True)
def test_new_workers_repeat_all_items_after_an_edit_of_kept_data(project, keeper):
    read = "def read(): return open('%d' % len('')).read()"
    f = function(f"{read}\n{keeper}\na = A()\nf = lambda _: a.load()")
    for text in ("old", "new"):
        write("0", text)
        assert [project.run(f, range(9)) for _ in range(2)] == [([text] * 9, k) for k in (0, 9)]


def test_an_attribute_that_each_task_replaces_keeps_no_earlier_file(project):
    source = "class A:\n def load(s, n): s.d = open(f'{n}').read()\na = A()"
    f = function(f"{source}\nf = lambda n: a.load(n) or a.d")
    for n in range(6):
        write(str(n), f"old {n}")
    project.run(f, range(6))
    write("0", "new")
    assert [project.run(f, range(6))[1] for _ in range(2)] == [5, 6]
    assert not project.told


def test_a_memoized_loader_follows_each_change_of_its_file(project):
    f = function("@functools.cache\ndef g(n): return open(f'{n}').read()\nf = lambda _: g(0)")
    for text in "abc":
        write("0", text)
        assert [project.run(f, range(8))[0] for _ in range(2)] == [[text] * 8] * 2


@only_engines
def test_a_memo_that_other_tasks_have_filled_is_cleared(project, module):
    lab = module("import functools\n@functools.cache\ndef f(n): return open(f'{n}').read()")
    write("0", "old")
    project.client[:].apply_sync(lab.f, 0)
    write("0", "new")
    assert project.run(lab.f, [0]) == (["new"], 0)


@only_local
def test_a_large_file_is_read_once_even_after_a_copy(project, monkeypatch):
    with open("large", "wb") as file:
        file.truncate(HASHED_BYTES_MAX // 32)
    f, read = function("def f(name): return open(name, 'rb').read(1)"), []
    project.run(f, ["large"])
    project.enter(shutil.copytree(".", "../copy"))
    digest = hashlib.file_digest
    monkeypatch.setattr(hashlib, "file_digest", lambda *args: read.append(1) or digest(*args))
    for _ in range(2):
        uses._digests.clear()  # as in a new program
        assert (project.run(f, ["large"])[1], read) == (1, [1])


def test_a_result_of_an_earlier_release_is_a_hit_until_its_file_is_newer(project):
    f, items = function("def f(name): return open(name).read()"), ["a", Path("b")]
    for name in "ab":
        write(name, name)
    keys = CallKeys(f, bool, {}, is_former=True)
    stored = [(keys.key_of((0, (each,), {}))[0], (b"\x80\x03K\x07.", ())) for each in items]
    Cache("cache")._shelf("f", keys.digest).add(stored, "f", keys.parts)
    assert project.run(f, items) == ([7, 7], 2)
    for name in "ab":
        os.utime(name, (2**32, 2**32))
    assert project.run(f, items) == (["a", "b"], 0)


@only_remote
def test_an_engine_checks_files_in_a_few_round_trips(project, monkeypatch):
    f, names = function("def f(name): return open(name).read()"), [f"in/{n}" for n in range(30)]
    for name in names:
        write(name, "old")
    pack, trips = surroundings.packed_questions, []
    monkeypatch.setattr(
        surroundings, "packed_questions", lambda *a: trips.append(a) or pack(*a)
    )
    assert project.run(f, names) == (["old"] * 30, 0)
    write(names[0], "new")
    assert project.run(f, names) == (["new"] + ["old"] * 29, 29)
    assert len(trips) == 10  # however many files there are
    assert not project.told


@only_remote
def test_a_variable_that_only_remote_engines_have_counts(project):
    f = function("def f(n): return os.environ['CACHE_SITE']")
    for text in "12":
        project.client[:].apply_sync(lambda text: os.environ.update(CACHE_SITE=text), text)
        assert [project.run(f, [0]) for _ in range(2)] == [([text], 0), ([text], 1)]
    project.client[:].apply_sync(lambda: os.environ.pop("CACHE_SITE"))


@only_remote
def test_remote_engines_that_keep_an_old_file_are_not_believed(project):
    read = "def read(): return open('%d' % len('')).read()"
    f = function(f"{read}\n{KEEPERS[0]}\nkept = A()\nf = lambda _: kept.load()")
    for text in ("old", "new"):
        write("0", text)
        assert project.run(f, range(9))[1] == 0
    assert "0 has changed since an engine used it" in project.told


@only_shared
@pytest.mark.parametrize("shows_when_opened", [True, False])
def test_an_output_that_the_client_sees_late_is_stored(project, monkeypatch, shows_when_opened):
    f, opened, scandir = function("def f(name): Path(name).write_text('x')"), [], os.scandir
    os.mkdir("out")

    def fake_nfs_stat(path):
        if path.endswith("late") and not (
            shows_when_opened and Path("out").absolute() in opened
        ):
            raise FileNotFoundError(path)
        return os.stat(path)

    with monkeypatch.context() as patch:
        patch.setattr(uses, "_stat", fake_nfs_stat)
        patch.setattr(os, "scandir", lambda path: opened.append(path) or scandir(path))
        assert [project.run(f, ["out/late"])[1] for _ in range(2)] == [0, shows_when_opened]
    assert (project.run(f, ["out/late"])[1], project.told) == (1, "")


# -- code that is found by name -----------------------------------------------------------

MODEL = "import {0}_base as base\nclass Model:\n def at(self, x): return base.FACTOR * x\n"
LOADERS = {
    "pickle": "pickle.loads(b'c%b\\nModel\\n.' % NAME.encode())",
    "entry point": "pkgutil.resolve_name(NAME + ':Model')",
    "__import__": "pydoc.locate(NAME + '.Model')",
    "file": "runpy.run_path(NAME + '.py')['Model']",
}


@pytest.fixture
def model(project):
    """The name of a module that only the engines can import."""
    name, engines = f"model_{os.urandom(4).hex()}", project.client[:]
    write(f"{name}.py", MODEL.format(name))
    write(f"{name}_base.py", "FACTOR = 2")
    engines.apply_sync(function("def f(p): sys.path.append(p)", sys=sys), os.getcwd())
    yield name
    forget = (
        "def f(p, n): sys.path.remove(p); [sys.modules.pop(k, 0) for k in (n, n + '_base')]"
    )
    engines.apply_sync(function(forget, sys=sys), os.getcwd(), name)


@pytest.mark.parametrize("way", LOADERS)
@only_engines
def test_a_module_that_is_loaded_by_name_counts_in_later_maps_too(project, model, way):
    source = "import functools, pickle, pkgutil, pydoc, runpy\n@functools.cache\n"
    source += f"def load(): return {LOADERS[way]}()\n"
    source += "def f(x): return load().at(x)\ndef g(x): return load().at(x)"
    f = function(source, NAME=model)
    both = f, f.__globals__["g"]
    for count in (0, 4):
        assert [project.run(each, range(4)) for each in both] == [([0, 2, 4, 6], count)] * 2
    assert not project.told
    write(f"{model}_base.py", "FACTOR = 30")
    assert [project.run(each, range(4))[1] for each in both] == [0, 0]
    assert f"{model}_base.py" in project.told  # the engines still run the old code


@only_shared
def test_what_strings_and_pickles_name_in_the_script_is_shipped(project):
    source = """
        import pickle, pandas as pd
        class Base: ...
        class Sub(Base): n = SUB
        class Saved: n = SAVED
        class Other: n = OTHER
        def f(query):
            saved = pickle.loads(b"c__main__\\nSaved\\n.")
            rows = pd.DataFrame({"x": range(9)}).query(query)
            return len(rows), Base.__subclasses__()[0].n, saved.n
    """

    def run(limit, sub, saved, other):
        f = function(source, limit=limit, SUB=sub, SAVED=saved, OTHER=other)
        values, count = project.run(f, ["x < @limit"])
        assert values == [(limit, sub, saved)]
        return count

    states = [(1, 1, 1, 1), (1, 1, 1, 2), (2, 1, 1, 1), (1, 2, 1, 1), (1, 1, 2, 1)]
    assert [run(*each) for each in states] == [0, 1, 0, 0, 0]


def test_a_module_may_have_streams_and_computed_imports(tmp_path):
    (tmp_path / "lab.py").write_text(
        "import importlib, os, pprint, sys\n"
        "from multiprocessing import cpu_count\n"
        "PRINTER = pprint.PrettyPrinter()\n"
        "def f(x, file=sys.stdout):\n"
        " return (importlib.import_module(x), PRINTER, cpu_count, '//') if x else os.urandom(8)"
    )
    script = "import lab, parallelz; print(parallelz.map(lab.f, [0], cache='cache'))"
    command = [sys.executable, "-c", script]
    first, second = (subprocess.check_output(command, cwd=tmp_path) for _ in range(2))
    assert first == second


@only_local
def test_a_function_imports_a_module_from_a_package(project, monkeypatch):
    write("elsewhere/bare_lab/model.py", "N = 5")
    monkeypatch.syspath_prepend(os.path.abspath("elsewhere"))
    f = function("def f(x):\n from bare_lab import model\n return model.N")
    assert [project.run(f, [1]) for _ in range(2)] == [([5], 0), ([5], 1)]
