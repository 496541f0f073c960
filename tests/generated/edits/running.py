"""Run the steps of a project, either as plain loops or with parallelz."""

from __future__ import annotations

import ast
import contextlib
import functools
import gc
import importlib
import itertools
import os
import pkgutil
import re
import shutil
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from importlib import metadata
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

from generated.edits.history import Step, is_code
from generated.processes import SCRIPT, Workshop, new_main, temporary_root

PACKAGES = (
    "client controller engine launch parallel_map pitfalls pool scheduler serialize store"
)
MODULES = [
    "concurrent.futures.thread",
    "IPython.core.interactiveshell",
    "numpy.random",
    "parallelz.cli.ipcontrollerz",
    "pyarrow.dataset",
    "pyarrow.parquet",
    "yaml",
]
FIRST_MTIME_S = time.time() - 1000


class Run(NamedTuple):
    """What one step has printed."""

    text: str
    first_step: int  # of its process
    began_ns: int = 0
    has_hung: bool = False

    def text_of(self, map_name: str) -> str:
        parts = self.text.split("\nMAP ")[1:]
        return next((part for part in parts if part.startswith(map_name)), "")

    def results_of(self, map_name: str) -> list[dict] | None:
        """Return None if the map has not finished."""
        found = re.search("^GOT (.*)", self.text_of(map_name), re.MULTILINE)
        return found and ast.literal_eval(re.sub(r"np\.\w+\((.*?)\)", r"\1", found[1]))


class Runner:
    def __init__(self, root: Path) -> None:
        self._root = root
        library = root / "site-packages"
        library.mkdir()
        shutil.copy(Path(__file__).with_name("probe.py"), library)
        self._trouble = library / "trouble"
        sys.path.append(str(library))
        paths = [os.environ.get("PYTHONPATH"), str(library)]
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, paths))
        # If a later run found more modules imported, its keys might differ.
        self._workshop = Workshop(root, learns_imports=False)
        _preload()

    def runs_of(
        self, steps: list[Step], is_notebook: bool = False, is_loop: bool = False
    ) -> list[Run]:
        """Run all steps, from an empty folder and cache. Loops run only in scripts."""
        home = Path(tempfile.mkdtemp(dir=self._root))
        os.environ["IPYTHONDIR"] = str(home / "ipython")
        folder = home / "project0"
        folder.mkdir()
        starts = [
            number
            for number, step in enumerate(steps)
            if number == 0 or step.edit.restarts or not is_notebook
        ]
        runs = []
        for start, stop in itertools.pairwise([*starts, len(steps)]):
            folder = folder.rename(home / f"project{steps[start].state.moves}")
            self._workshop.folder = folder
            numbers = range(start, stop)
            if is_notebook:
                _, output = self._workshop.in_fork(self._run_notebook, steps, numbers)
            else:
                _, output = self._workshop.in_fork(self._run_script, steps, start, is_loop)
            runs += _runs_in(output, numbers, self._workshop.has_timed_out)
        shutil.rmtree(home, ignore_errors=True)
        return runs

    def _run_script(self, steps: list[Step], number: int, is_loop: bool) -> None:
        if is_loop:
            _replace_maps_by_loops()
        self._begin_step(steps, number, is_loop)
        _, execute = new_main(has_cells=False)
        execute(steps[number].files[SCRIPT].decode())

    def _run_notebook(self, steps: list[Step], numbers: range) -> None:
        _, run_cell = new_main(has_cells=True)
        for number in numbers:
            self._begin_step(steps, number, is_loop=False)
            step = steps[number]
            cells = step.short_run
            if not cells or number == numbers.start:
                cells = [_cell_that_reloads(step.modules), *step.cells]
                # Otherwise a reloaded module would read what the last run has exported.
                for name in [name for name in os.environ if name.startswith("RATE_")]:
                    del os.environ[name]
            try:
                for cell in cells:
                    run_cell(cell)
            except Exception, KeyboardInterrupt:  # noqa: BLE001 - the notebook stays open
                print(traceback.format_exc())

    def _begin_step(self, steps: list[Step], number: int, is_loop: bool) -> None:
        step = steps[number]
        sys.dont_write_bytecode = False  # as for users; `_write_files` makes that safe
        _write_files(steps[number - 1].files if number else {}, step, number)
        importlib.invalidate_caches()
        sys.argv = step.argv
        for name, value in step.variables.items():
            if value is None:
                os.environ.pop(name, None)
            else:
                os.environ[name] = value
        trouble = "" if is_loop else step.edit.trouble
        count = step.edit.trouble_at if trouble else 0
        self._trouble.write_text(f"{trouble} {count} {os.getpid()} ")
        print("\nSTEP", time.time_ns(), flush=True)


@contextlib.contextmanager
def open_runner() -> Iterator[Runner]:
    with temporary_root() as root:
        yield Runner(root)


def _preload() -> None:
    """Import once what all forks need."""
    for package in PACKAGES.split():
        folders = importlib.import_module(f"parallelz.{package}").__path__
        for module in pkgutil.walk_packages(folders, f"parallelz.{package}."):
            if not re.search("__main__|interop|kernel|widgets", module.name):
                with contextlib.suppress(ImportError):  # it needs an extra
                    importlib.import_module(module.name)
    for name in MODULES:
        importlib.import_module(name)
    # Each fork would spend half a second on this.
    metadata.packages_distributions = metadata.packages_distributions().copy
    gc.freeze()


def _runs_in(output: str, numbers: range, has_hung: bool) -> list[Run]:
    """Split the output of one process by its steps. Those that it never began get all of it."""
    parts = output.split("\nSTEP ")[1:]
    runs = [Run(part, numbers.start, began_ns=int(part.split()[0])) for part in parts]
    runs += [Run(output, numbers.start)] * (len(numbers) - len(parts))
    last = max(len(parts) - 1, 0)
    runs[last] = runs[last]._replace(has_hung=has_hung)
    return runs


def _write_files(before: dict[str, bytes], step: Step, number: int) -> None:
    """Bring the working directory from one step to the next."""
    for name in before.keys() - step.files.keys():
        os.remove(name)
    for name, content in step.files.items():
        is_touched = step.edit.kind == "touch" and not is_code(name)
        if before.get(name) == content and not is_touched:
            continue
        path = Path(name)
        old = path.stat() if path.exists() else None
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
        if is_code(name):  # Python itself misses an edit within one second
            mtime_s = FIRST_MTIME_S + 2 * number
            os.utime(path, (mtime_s, mtime_s))
        elif old and step.edit.kind == "value, with the old time":
            os.utime(path, ns=(old.st_atime_ns, old.st_mtime_ns))
    for folder in ("data", "out"):
        os.makedirs(folder, exist_ok=True)
    if step.edit.kind == "outputs":
        for path in Path().glob("*/*.out"):
            path.unlink()


def _cell_that_reloads(modules: list[str]) -> str:
    lines = [
        f"importlib.reload(sys.modules[{name!r}])" for name in modules if name in sys.modules
    ]
    return "\n".join(["import importlib, sys", *lines])


def _replace_maps_by_loops() -> None:
    import parallelz

    parallelz.map = parallelz.imap = functools.partial(_loop, parallelz.map)
    parallelz.using = lambda *_, **__: contextlib.nullcontext()
    parallelz.Cluster = lambda n: SimpleNamespace(start_and_connect_sync=lambda: None)


def _loop(
    real_map: Callable,
    function: Callable,
    items: Iterable,
    seed: int | None = None,
    **_: object,
) -> list:
    if seed is None:
        return [function(item) for item in items]
    return real_map(function, items, seed=seed, n=1, progress=False)
