"""Runs projects one after the other, with whichever parallelz this Python has.

Each line of the input is a project as JSON, and each line of the output is what its loop and
its map have done. The working directory must be empty.

Starting Python and a cluster costs a second, so each program is a fork of this process, which
has imported parallelz but not used it. Programs that connect to a cluster share its controller,
and each gets a new engine. This file imports no neighbour, because a map would take that for a
module of the user.

With the argument `plan`, no task runs, and the results tell what the maps would send.
"""

import atexit
import builtins
import contextlib
import functools
import gc
import importlib
import json
import os
import shutil
import signal
import subprocess
import sys
import traceback
import types
import warnings
from pathlib import Path

import parallelz

TIMEOUT_S = 120
VIEWS = ("view", "saved")
ON_THE_CLUSTER = ("using", *VIEWS)
REPORT, OUTPUT = Path("../report.json"), Path("../output.txt")
AHEAD = Path("../site-packages/imported_ahead.py")
FIRST_PROJECT = {
    "name": "first",
    "files": {
        "lab.py": "N = 1\ndef run(x): return N",
        "main.py": "import lab\nlab.N = 2\npmap(lab.run, [1])",
    },
}


class Program:
    """The functions `pmap`, `collects` and `directly` of one run of a project."""

    def __init__(self, project, is_loop):
        self.name, self.front, self.is_loop = project["name"], project["front"], is_loop
        self.results, self.plans = [], []
        self.stack = contextlib.ExitStack()

    @functools.cached_property
    def client(self):
        client = self.stack.enter_context(parallelz.Client())
        if self.front == "using":
            self.stack.enter_context(parallelz.using(client))
        return client

    def pmap(self, function, items):
        for _ in range(2 if self.front == "using" else 1):
            self.results.append(self._map(function, items))
        return self.results[-1]

    def collects(self, report, expected):
        """Require that `report` returns `expected` on the engine, after the maps of a view."""
        if self.front in VIEWS:
            with warnings.catch_warnings(action="ignore"):  # only those of the maps count
                got = expected if self.is_loop else self.client[:].apply_sync(report)[0]
            self.results.append(got)

    def directly(self, function, *arguments):
        """Run a function or a cell on the engine, before the maps of a view or of `using`."""
        if isinstance(function, str):
            if self.is_loop:
                exec(function, {})
            elif self.front != "plan":
                self.client[:].execute(function, block=True)
        elif self.is_loop:
            function(*arguments)
        elif self.front != "plan":
            self.client[:].apply_sync(function, *arguments)

    def _map(self, function, items):
        if self.is_loop:
            return [*map(function, items)]
        if self.front == "plan":
            self.plans += (plan_of(function, [*items], is_view) for is_view in (False, True))
            return [*items]
        if self.front == "forks":
            return parallelz.map(function, items, n=1, progress=False)
        if self.front == "spawn":
            return parallelz.map(function, items, n=1, progress=False, context="spawn")
        view = self.client.load_balanced_view()
        if self.front == "using":
            return parallelz.map(function, items, progress=False)
        if self.front == "view":
            return view.map_sync(function, items)
        return view.map_async(
            function, items, save_as=f"map{os.getpid()}-{len(self.results)}"
        ).get()


def plan_of(function, items, is_view):
    """Return the variables that a map would send, and the warnings that it may give."""
    from parallelz.client.wire.outgoing.module_changes import ModuleChanges
    from parallelz.client.wire.outgoing.view_changes import ViewChanges
    from parallelz.options.map_mode import MapMode
    from parallelz.pitfalls.linter import Linter
    from parallelz.serialize.setups.engine_names import EngineNames

    names = EngineNames()
    arguments = function, [items], names.direct_code, Linter(names)
    changes = ViewChanges(*arguments, MapMode()) if is_view else ModuleChanges(*arguments)
    changes._fill_patch()
    patch = changes._patch
    return {
        "sent": sorted(labels for _, labels in patch.edits.values()),
        "checks": sorted((k.warning, k.digest is None, *k[4:]) for k in patch.checks),
        "warnings": [*changes._warnings_for(changes._tasks)],
    }


def run_main(project, is_loop):
    """Run main.py as this process's script, and return what it did."""
    program = Program(project, is_loop)
    vars(builtins).update(pmap=program.pmap, collects=program.collects, RESULTS=program.results)
    vars(builtins).update(directly=program.directly)
    main = sys.modules["__main__"] = types.ModuleType("__main__")
    main.__file__ = os.path.abspath("main.py")
    sys.argv = ["main.py"]
    error = None
    try:
        with program.stack:
            exec(compile(project["files"]["main.py"], main.__file__, "exec"), vars(main))
    except Exception as raised:  # noqa: BLE001 - any error is an outcome
        traceback.print_exc()
        error = str(getattr(raised, "evalue", raised))  # a traceback would quote any variable
    atexit._run_exitfuncs()
    imported = [name for name in sys.modules if name.startswith("parallelz.")]
    results = repr(program.plans or program.results)
    return {"results": results, "error": error, "imported": imported}


def lay_out(files):
    for path in Path().iterdir():
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text, "utf-8")


def run_in_fork(project, is_loop):
    lay_out(project["files"])
    REPORT.write_text(json.dumps({"results": None, "error": "it has crashed or hung"}))
    with OUTPUT.open("w") as output:
        if not (pid := os.fork()):
            try:
                os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
                os.dup2(output.fileno(), 1)
                os.dup2(output.fileno(), 2)
                signal.alarm(TIMEOUT_S)
                importlib.invalidate_caches()
                REPORT.write_text(json.dumps(run_main(project, is_loop)))
                sys.stdout.flush()
            finally:
                os._exit(0)
    os.waitpid(pid, 0)
    return json.loads(REPORT.read_text()) | {"output": OUTPUT.read_text("utf-8")}


def keep_cluster():
    """Run a cluster, and replace its engine for each line of the input."""
    with parallelz.Cluster(n=1, cluster_id="", preload=[AHEAD.stem]) as client:
        print(flush=True)
        for _ in sys.stdin:
            client.shutdown(restart=True, block=True)
            client.wait_for_engines(1, timeout=TIMEOUT_S)
            print(flush=True)


def import_ahead():
    """Import the parts of parallelz that a map needs, and list them for the engines."""
    first = run_in_fork(FIRST_PROJECT | {"front": "spawn"}, is_loop=False)
    assert first["error"] is None, first["output"]
    for name in first["imported"]:
        importlib.import_module(name)
    # A warning that waits this long for its program would become a line of the log.
    importlib.import_module("parallelz.client.wire.pump").NOTICE_DELAY_S = TIMEOUT_S
    gc.freeze()
    # If engines preloaded these by name, they would warn of parallelz's own variables.
    parts = (name for name in first["imported"] if name.startswith("parallelz.serialize."))
    AHEAD.parent.mkdir()
    AHEAD.write_text("".join(f"import {name}\n" for name in parts))


def strict_output_ofs():
    projects = [json.loads(line) for line in sys.stdin]
    import_ahead()
    command = [sys.executable, __file__, "cluster"]
    variables = os.environ | {"PYTHONPATH": str(AHEAD.parent.resolve())}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=variables, **pipes) as cluster:
        assert cluster.stdout.readline(), "the cluster has not started"
        for project in projects:
            runs = [run_in_fork(project, is_loop) for is_loop in (True, False)]
            print(json.dumps([project["name"], *runs]), flush=True)
            if project["front"] in ON_THE_CLUSTER:
                os.write(cluster.stdin.fileno(), b"\n")
                assert cluster.stdout.readline(), "the cluster has ended"


def plan_projects():
    import numpy  # noqa: F401 - once, instead of in each program

    projects = [json.loads(line) for line in sys.stdin]
    for name in run_in_fork(FIRST_PROJECT | {"front": "plan"}, is_loop=False)["imported"]:
        importlib.import_module(name)
    gc.freeze()
    for project in projects:
        print(json.dumps([project["name"], run_in_fork(project, is_loop=False)]), flush=True)


if __name__ == "__main__":
    THIS_MODULE = sys.modules["__main__"]  # it stays alive when a program takes its name
    __name__ = "lane"  # a map takes the nearest frame of `__main__` for the user's script
    sys.path[0] = os.getcwd()
    if sys.argv[1:] == ["cluster"]:
        keep_cluster()
    elif sys.argv[1:] == ["plan"]:
        plan_projects()
    else:
        strict_output_ofs()
