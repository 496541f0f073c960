"""Short programs in everyday idioms print what their loop prints, on every kind of worker.

To add one, write it into a file of ``idioms/``. ``## name`` begins a program, which maps with
`pmap`, and ``#: lab.py`` begins one of its modules, whose name no other program may use. All
programs of one way run in turn as ``__main__`` of one process, so they share its cluster.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from helpers_kernel import running_kernel
from helpers_projects import output_of

pytestmark = pytest.mark.process

TIMEOUT_S = 900
TEXT = "".join(k.read_text("utf-8") for k in sorted(Path(__file__).parent.glob("idioms/*.txt")))
NAMES = re.findall(r"^## (\w+)$", TEXT, re.M)
IDIOMS = dict(zip(NAMES, re.split(r"^## \w+\n", TEXT, flags=re.M)[1:], strict=True))

DRIVER = """
import contextlib, functools, io, json, pathlib, sys, traceback, warnings

def mapper(way, stack):
    if way == "loop":
        return lambda f, *columns: [*map(f, *columns)]
    import parallelz
    options = {"progress": False}
    if way in ("using", "cache in using"):
        stack.enter_context(parallelz.using(n=1))
    elif way == "view":
        return stack.enter_context(parallelz.Cluster(n=1)).load_balanced_view().map_sync
    elif way == "Pool":
        return pool_map
    else:
        options["n"] = 1
    if way == "spawn":
        options["context"] = "spawn"
    if way.startswith("cache"):
        options["cache"] = "stored"
    if way == "imap":
        return lambda f, *columns: [*parallelz.imap(f, *map(iter, columns), **options)]
    return functools.partial(parallelz.map, **options)

def pool_map(f, *columns):
    import parallelz
    with parallelz.Pool(1) as pool:
        return pool.map(f, *columns) if len(columns) == 1 else pool.starmap(f, zip(*columns))

def run(way, names):
    main, printed = vars(sys.modules["__main__"]), {}
    kept = {*main, "pmap"}
    with contextlib.ExitStack() as stack:
        main["pmap"] = mapper(way, stack)
        for name in names:
            path = pathlib.Path(name + ".idiom").absolute()
            with contextlib.redirect_stdout(io.StringIO()) as text:
                try:
                    exec(compile(path.read_text(), str(path), "exec"), main)
                except Exception:
                    print(traceback.format_exc())
            printed[name] = text.getvalue()
            for each in main.keys() - kept:
                del main[each]
    pathlib.Path("printed.json").write_text(json.dumps(printed))
"""


def write_programs(folder: Path) -> None:
    (folder / "driver.py").write_text(DRIVER)
    for name, text in IDIOMS.items():
        parts = [f"{name}.idiom", *re.split(r"^#: (\S+)\n", text, flags=re.M)]
        for file, content in zip(parts[::2], parts[1::2], strict=True):
            assert not (folder / file).exists()
            (folder / file).write_text(content)


def run(folder: Path, way: str, names: list[str]) -> tuple[dict[str, str], str]:
    """Return what each program has printed, and the messages of all."""
    (folder / "main.py").write_text(f"import driver\ndriver.run({way!r}, {names})")
    done = subprocess.run(
        [sys.executable, "main.py"],
        cwd=folder,
        env=os.environ | {"IPYTHONDIR": str(folder / ".ipython")},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return json.loads((folder / "printed.json").read_text()), done.stderr


@pytest.fixture(scope="module")
def loop(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    write_programs(folder := tmp_path_factory.mktemp("loop"))
    printed, _ = run(folder, "loop", NAMES)
    assert len(printed) == len(NAMES)
    assert not [text for text in printed.values() if "Traceback" in text]
    return printed


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    write_programs(tmp_path)
    return tmp_path


def differences(printed: dict[str, str], loop: dict[str, str]) -> str:
    wrong = (name for name, text in printed.items() if text != loop[name])
    return "".join(f"## {name}\n{printed[name]}-- the loop:\n{loop[name]}" for name in wrong)


def without(*names: str) -> list[str]:
    assert {*names} <= {*NAMES}
    return [each for each in NAMES if each not in names]


# Where the user may keep state on the workers, a task's copies replace no constants of classes.
OF_CLASSES = (
    "constants_of_a_class",
    "constant_in_other_places",
    "global_constant_as_a_default",
)


def long(way: str, names: list[str]) -> object:
    return pytest.param(way, names, marks=pytest.mark.extended, id=f"{way}, all")


@pytest.mark.parametrize(
    ("way", "names"),
    [
        pytest.param("default", NAMES, id="default"),
        pytest.param("using", NAMES, id="using"),
        pytest.param("spawn", NAMES[::10], id="spawn"),  # each map starts new processes
        pytest.param("imap", NAMES, id="imap"),
        # Engines keep their time zone.
        pytest.param("view", without("local_time", *OF_CLASSES), id="view"),
        pytest.param("Pool", [k for k in without(*OF_CLASSES) if "constant" in k], id="Pool"),
        long("spawn", NAMES),
        long("Pool", without(*OF_CLASSES)),
    ],
)
def test_each_program_prints_what_its_loop_prints(folder, loop, way, names):
    printed, messages = run(folder, way, names)
    assert not differences(printed, loop)
    assert "CorrectnessWarning" not in messages


def test_items_do_not_hide_what_the_user_has_set_in_a_class_on_workers(tmp_path):
    script = """
        import parallelz
        class Cell:
            RATES = {"growth": 2}
            def __init__(self): self.rates = Cell.RATES
            def rate(self): return Cell.RATES["growth"]
        def set_up(): Cell.RATES["growth"] = 7
        def rate(cell): return cell.rate()
        with parallelz.Cluster(n=1) as rc:
            with rc.pool(initializer=set_up) as pool:
                assert pool.map(rate, [Cell()]) == [7]
            rc[:].apply_sync(set_up)
            assert rc.load_balanced_view().map_sync(rate, [Cell()]) == [7]
    """
    output_of(tmp_path, script)


@pytest.mark.parametrize(
    "way", ["cache in using", pytest.param("cache", marks=pytest.mark.extended)]
)
def test_a_later_run_prints_the_same_from_the_cache(folder, loop, way):
    for _ in range(2):
        printed, messages = run(folder, way, NAMES)
        assert not differences(printed, loop)
    assert messages.count("in the cache") >= len(NAMES)


@pytest.mark.extended
@pytest.mark.parametrize("way", ["default", "using"])
def test_a_notebook_prints_the_same(folder, loop, way):
    with running_kernel(folder, "import driver") as kernel:
        for start in range(0, len(NAMES), 10):  # each cell has a time limit
            kernel.run(f"driver.run({way!r}, {NAMES[start : start + 10]})")
            printed = json.loads((folder / "printed.json").read_text())
            assert [*printed] == NAMES[start : start + 10]
            assert not differences(printed, loop)
