"""Where programs run: in forks of this process, with one temporary folder and one engine.

A fork has imported the libraries already, so a program costs a fraction of a new interpreter.
"""

from __future__ import annotations

import atexit
import contextlib
import gc
import importlib
import os
import pickle
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import traceback
import types
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple, NoReturn

from generated.vocabulary import OWN_MODULES

TIME_LIMIT_S = 600  # for a process that needs about a second on a quiet machine
SCRIPT = "script.py"
LIBRARIES = ["numpy", "pandas", "scipy.sparse"]


class Outcome(NamedTuple):
    value: object  # None if the fork has failed, or exceeded the time limit
    output: str


class Workshop:
    """Runs functions in forks, whose working directory is `folder`.

    With `learns_imports`, later forks begin with the modules that earlier ones have imported.
    """

    def __init__(self, root: Path, learns_imports: bool = True) -> None:
        self.has_timed_out = False  # the latest fork
        self._learns_imports = learns_imports
        self.folder = root / "program"
        self.folder.mkdir()
        self._log, self._result = root / "log.txt", root / "result.pickle"
        self._plain_finders = list(sys.meta_path)
        for name in [*LIBRARIES, "parallelz.transport.sockets", "IPython"]:
            importlib.import_module(name)

    def empty_folder(self) -> None:
        for path in self.folder.iterdir():
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()
        # Otherwise the engine would store bytecode here, which the program would then read.
        (self.folder / "__pycache__").touch()

    def remove_import_hook(self) -> None:
        sys.meta_path[:] = self._plain_finders

    def restart_engine(self) -> None:
        import parallelz

        self.in_fork(lambda: parallelz.Client().shutdown(restart=True, block=True))

    def in_fork(self, work: Callable, *arguments: object) -> Outcome:
        self._result.unlink(missing_ok=True)
        self._log.unlink(missing_ok=True)  # workers of a killed fork may still write there
        sys.stdout.flush()
        pid = os.fork()
        if not pid:
            self._work_and_exit(work, arguments)
        self.has_timed_out = _wait_or_kill(pid)
        value = None
        if self._result.exists():
            value, modules = pickle.loads(self._result.read_bytes())
            if self._learns_imports:
                _import_for_later_forks(modules)
        return Outcome(value, self._log.read_text("utf-8"))

    def _work_and_exit(self, work: Callable, arguments: tuple) -> NoReturn:
        try:
            os.setsid()
            log = os.open(self._log, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_TRUNC)
            os.dup2(log, sys.stdout.fileno())
            os.dup2(log, sys.stderr.fileno())
            _become_new_program(self.folder)
            value = work(*arguments)
            self._result.write_bytes(pickle.dumps((value, list(sys.modules))))
        except BaseException:  # noqa: BLE001 - the fork must not return to its caller
            traceback.print_exc()
        finally:
            atexit._run_exitfuncs()
            sys.stdout.flush()
            os._exit(0)


def _become_new_program(folder: Path) -> None:
    from parallelz.transport import sockets

    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's job ignores it
    os.chdir(folder)
    sys.path[0], sys.argv = str(folder), [SCRIPT]
    sys.dont_write_bytecode = True  # a compiled file hides an edit within the same second
    sockets.belong_to(
        secrets.token_hex(8)
    )  # or the engine would take all forks for one program
    for name in [name for name in sys.modules if name.partition(".")[0] == __package__]:
        del sys.modules[name]  # parallelz would take it for a module of the program


def _wait_or_kill(pid: int) -> bool:
    """Wait for a fork, and return whether it has reached the time limit.

    Kill its group then, or if this process is interrupted.
    """

    def kill(*_: object) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(pid, signal.SIGKILL)

    usual_handler = signal.signal(signal.SIGALRM, kill)
    signal.alarm(TIME_LIMIT_S)
    try:
        os.waitpid(pid, 0)
    except BaseException:
        kill()
        raise
    finally:
        remaining_s = signal.alarm(0)
        signal.signal(signal.SIGALRM, usual_handler)
    return remaining_s == 0


def _import_for_later_forks(names: list[str]) -> None:
    for name in names:
        if name not in sys.modules and name not in OWN_MODULES:
            with contextlib.suppress(ImportError):
                importlib.import_module(name)
                gc.freeze()


def new_main(has_cells: bool) -> tuple[dict, Callable[[str], None]]:
    """Return the variables of a new script or shell, and a function that runs a text there."""
    if not has_cells:
        main = sys.modules["__main__"] = types.ModuleType("__main__")
        main.__file__ = os.path.abspath(SCRIPT)
        return vars(main), lambda text: exec(compile(text, main.__file__, "exec"), vars(main))

    from IPython.core.interactiveshell import InteractiveShell
    from traitlets.config import Config

    shell = InteractiveShell.instance(config=Config({"HistoryManager": {"enabled": False}}))
    shell.showtraceback = lambda *_, **__: None

    def run_cell(text: str) -> None:
        # With `pass` at its end, a cell neither displays a value nor keeps it.
        shell.run_cell(text + "\npass", store_history=True).raise_error()

    return shell.user_ns, run_cell


def _wait_for_engine() -> bool:
    import parallelz

    parallelz.Client(timeout=TIME_LIMIT_S).wait_for_engines(1)
    return True


@contextlib.contextmanager
def temporary_root() -> Iterator[Path]:
    # Not a TemporaryDirectory, which the exit handlers of the first fork would remove.
    root = Path(tempfile.mkdtemp(prefix="generated-"))
    try:
        yield root
    finally:
        shutil.rmtree(root, ignore_errors=True)


@contextlib.contextmanager
def open_workshop() -> Iterator[Workshop]:
    """Start the cluster that a plain ``Client()`` finds, and remove everything at the end."""
    with contextlib.ExitStack() as stack:
        root = stack.enter_context(temporary_root())
        os.environ["IPYTHONDIR"] = str(root / "ipython")
        workshop = Workshop(root)
        command = [sys.executable, "-m", "parallelz.cli.ipclusterz", "start", "-n", "1"]
        command += ["--store=none", f"--preload={','.join(LIBRARIES)}"]
        log = root / "cluster.txt"
        with log.open("wb") as file:
            cluster = subprocess.Popen(command, cwd=workshop.folder, stdout=file, stderr=file)
        stack.callback(cluster.wait)
        stack.callback(cluster.terminate)
        has_engine, output = workshop.in_fork(_wait_for_engine)
        if not has_engine:
            raise RuntimeError(f"the cluster did not start:\n{output}{log.read_text('utf-8')}")
        yield workshop
