"""IPython on the engine, for code that arrives as text. Imported only when needed."""

from __future__ import annotations

import linecache
import sys
import traceback
import warnings
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import Any, NoReturn

from IPython.core.compilerop import CachingCompiler
from IPython.core.displayhook import DisplayHook
from IPython.core.displaypub import DisplayPublisher
from IPython.core.error import UsageError
from IPython.core.interactiveshell import InteractiveShell
from IPython.core.profiledir import ProfileDir
from traitlets.config import Config

from parallelz.system.python import internals
from parallelz.worker.notebook.returned_figures import close_returned
from parallelz.worker.output.capture import output

CELLS_COUNT_MAX = 1000  # for tracebacks and `In`


class TaskDisplayPublisher(DisplayPublisher):
    """Receives what a task passes to IPython's `display`, and adds it to the task's output."""

    def publish(
        self,
        data: dict[str, Any],
        metadata: Any = None,  # noqa: ANN401 - IPython's signature
        source: object = None,
        *,
        transient: dict[str, Any] | None = None,
        update: bool = False,
        **options: Any,  # noqa: ANN401
    ) -> None:
        """Add an object that IPython's `display` was given to the running task's output.

        `data` has its representations by MIME type.
        """
        item = {"data": data, "metadata": metadata or {}}
        display_id = str((transient or {}).get("display_id", ""))
        if update:
            output.change_display(item, display_id)
        else:
            output.add_display(item, display_id)

    def clear_output(self, wait: bool = False) -> None:  # noqa: FBT001, FBT002 - IPython's signature
        """Remove the objects that the task has displayed, when it calls `clear_output`."""
        output.clear_displays(wait=wait)


class TaskDisplayHook(DisplayHook):
    """Captures the value of a cell's last expression, instead of printing it on the engine."""

    def write_output_prompt(self) -> None:
        """Suppress the ``Out[n]:`` that IPython would print before the value of a cell.

        It would end up in the task's stdout, and the client writes its own prompt.
        """

    def write_format_data(self, format_dict: Any, md_dict: Any = None) -> None:  # noqa: ANN401 - IPython's signature
        """Store the formatted value of a cell's last expression in the task's output."""
        output.is_touched = True
        output.execute_result = {
            "data": format_dict,
            "metadata": md_dict or {},
            "execution_count": self.prompt_count,
        }

    def finish_displayhook(self) -> None:
        """Skip the newline that IPython would print after the value of a cell."""


class NullDict(dict[int, Any]):
    """A dictionary that keeps nothing.

    IPython remembers everything that every cell has printed, displayed and raised. An engine
    may live for weeks, and the client has all of it already.
    """

    def __missing__(self, key: int) -> list[object]:
        return []

    def __setitem__(self, key: int, value: Any) -> None:  # noqa: ANN401 - any object
        pass


class RecentCells(CachingCompiler):
    """Keeps the source lines of the latest cells only, for tracebacks."""

    def cache(self, transformed_code: str, number: int = 0, raw_code: str | None = None) -> str:
        """Store a cell's source for tracebacks, and return the file name made up for it.

        Unlike IPython's method, this drops the oldest cell after `CELLS_COUNT_MAX`, so that an
        engine that runs for weeks does not keep growing.
        """
        name = super().cache(transformed_code, number, raw_code)
        cells = vars(self).setdefault("_filename_map", {})
        cells[name] = cells.pop(name, number)  # moves it to the end
        if len(cells) > CELLS_COUNT_MAX:
            oldest = next(iter(cells))
            del cells[oldest]
            linecache.cache.pop(oldest, None)
        return name


class EngineShell(InteractiveShell):
    """The IPython shell that runs code which clients send as text, as with ``%px``.

    It raises the error of a cell instead of printing it, so that the task fails and the client
    gets the error. Displayed objects go into the task's output.
    """

    compiler_class = RecentCells

    displayhook_class = TaskDisplayHook
    display_pub_class = TaskDisplayPublisher

    def __init__(self, **options: Any) -> None:  # noqa: ANN401 - IPython's signature
        self._errors: list[BaseException | None] = []  # errors that IPython wanted to print
        super().__init__(**options)  # type: ignore[no-untyped-call]

    def init_profile_dir(self, profile_dir: ProfileDir | None) -> None:
        """Use a temporary directory if IPython's profile cannot be created at home."""
        try:
            super().init_profile_dir(profile_dir)  # type: ignore[no-untyped-call]
        except OSError:
            # Lives as long as the shell.
            self._own_dir = TemporaryDirectory(prefix="parallelz-ipython-")
            self.profile_dir = ProfileDir(location=self._own_dir.name)

    def init_user_ns(self) -> None:
        """Add IPython's variables to the engine's namespace, except for its own `open`.

        IPython wraps that built-in function, and the wrapper would appear in the tracebacks of
        tasks. An `open` that the user has defined is kept.
        """
        before = self.user_ns.get("open")
        super().init_user_ns()  # type: ignore[no-untyped-call]
        if before is None:
            self.user_ns.pop("open", None)
        else:
            self.user_ns["open"] = before

    def run(self, code: str, *, silent: bool = False) -> None:
        """Run a client's `code` as an IPython cell, and raise its error so that the task fails.

        IPython itself would only print the error. A `silent` cell does not keep its value, and
        stays out of the history.
        """
        if "_oh" not in self.user_ns:  # the namespace was cleared
            self.init_user_ns()
        result = self.run_cell(code, store_history=not silent, silent=silent)  # type: ignore[no-untyped-call]
        self.forget_old_inputs()
        error = result.error_before_exec or result.error_in_exec
        self.print_errors(error)
        if error is not None:
            raise error

    def end_task(self) -> None:
        """Trigger IPython's ``post_execute`` after a task, which displays its open figures.

        A task that calls a function is no cell, so IPython would not do that itself. Figures
        that the task has returned are closed first, so that they do not appear twice.
        """
        close_returned()
        self.events.trigger("post_execute")
        self.print_errors(None)

    def showtraceback(
        self,
        exc_tuple: tuple[Any, BaseException, Any] | None = None,
        *args: Any,  # noqa: ANN401 - IPython's signature
        **kwargs: Any,  # noqa: ANN401
    ) -> None:
        """Store an error instead of printing it, because `run` may have to raise it."""
        self._errors.append(sys.exc_info()[1] if exc_tuple is None else exc_tuple[1])

    def _format_exception_for_storage(self, *args: Any, **kwargs: Any) -> dict[str, Any]:  # noqa: ANN401 - IPython's signature
        """Skip formatting an error for IPython's history, which is slow and is never read."""
        return {}

    def print_errors(self, raised: BaseException | None) -> None:
        """Print the errors that IPython has caught without ending the cell, as ``%run`` does.

        This shell stores errors instead of showing them, so these would otherwise be lost.
        `raised` is the error that did end the cell. It is skipped, because the client gets it
        as an exception.
        """
        errors, self._errors = self._errors, []
        for error in errors:
            if error is not None and error is not raised:
                traceback.print_exception(error)

    def enable_gui(self, gui: str | None = None) -> None:
        """Refuse to open windows, because engines have no screen."""
        if gui not in (None, "inline"):  # older versions of IPython pass the latter
            raise UsageError(f"engines have no screen for {gui}: use %matplotlib inline")

    def ask_exit(self) -> NoReturn:
        """Raise SystemExit when a cell calls ``exit()`` or ``quit()``.

        IPython would ask its shell to close. Here only the cell's task fails, and the engine
        keeps running.
        """
        raise SystemExit

    def forget(self) -> None:
        """Empty IPython's history and its cache of cell values, such as ``Out`` and ``_``."""
        self.displayhook.flush()  # type: ignore[no-untyped-call]
        if self.history_manager is not None:
            self.history_manager.reset(new_session=False)

    def forget_old_inputs(self) -> None:
        """Drop the source of the cell that has just left the latest `CELLS_COUNT_MAX`.

        IPython keeps all inputs in ``In`` and ``_i<n>``, so an engine that runs for weeks would
        keep growing.
        """
        history = self.history_manager
        if history is not None:
            # Would wait for a history file that is never written.
            history.db_input_cache.clear()
            old = len(history.input_hist_parsed) - CELLS_COUNT_MAX
            if old > 0:
                history.input_hist_parsed[old - 1] = history.input_hist_raw[old - 1] = ""
                self.user_ns.pop(f"_i{old - 1}", None)

    def showsyntaxerror(self, *args: Any, **kwargs: Any) -> None:  # noqa: ANN401 - IPython's signature
        """Print nothing for a syntax error, because `run` raises it to the caller."""


def convert_shell(of_kernel: object) -> EngineShell:
    """In a fork, turn the kernel's shell into an engine's; to make a new one takes 30 ms."""
    shell: EngineShell = internals.change_class_of_shell(of_kernel, EngineShell)
    shell._errors = []
    return shell


def make_shell(module: ModuleType, names: dict[str, object]) -> EngineShell:
    """Create the IPython shell that runs clients' cells, and handles `display` in tasks.

    `module` is the engine's ``__main__`` and `names` are its variables.
    """
    config = Config()
    config.HistoryManager.enabled = False
    config.InteractiveShell.colors = "nocolor"
    config.IPCompleter.use_jedi = False  # slow to import, and `complete` ignores it
    shell: EngineShell = EngineShell.instance(config=config, user_module=module, user_ns=names)
    if shell.history_manager is not None:
        shell.history_manager.outputs = NullDict()
        shell.history_manager.exceptions = NullDict()
    # IPython's advice about SystemExit is meant for people at a prompt.
    warnings.filterwarnings("ignore", "To exit: use 'exit', 'quit', or Ctrl-D", UserWarning)
    return shell
