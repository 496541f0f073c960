"""The magics themselves. They work on one view, or on that of the first open client."""

from __future__ import annotations

import ast
import inspect
import re
import sys
from argparse import Namespace
from collections.abc import Callable, Mapping
from dataclasses import replace

from IPython.core.error import UsageError
from IPython.core.interactiveshell import InteractiveShell
from IPython.core.magic import needs_local_scope, no_var_expand
from IPython.core.magic_arguments import MagicArgumentParser

from parallelz.client.magics.cell_watch import CellWatch
from parallelz.client.magics.completion import complete_on_engines
from parallelz.client.magics.options import (
    NO_SIGNAL,
    CellOptions,
    add_running,
    add_showing,
    make_parser,
    targets_of,
)
from parallelz.client.results.async_result import AsyncResult
from parallelz.client.views.direct import DirectView
from parallelz.errors import AlreadyDisplayedError, RemoteError
from parallelz.ids import parse_task_id
from parallelz.options.values import integer_of
from parallelz.serialize.by_value.writers import assigned_by_cell
from parallelz.serialize.functions.definitions import builtin_task
from parallelz.serialize.payload import BOUND

SHOWN_TARGETS_MAX = 10

_PX_OPTIONS = make_parser("%px", add_running, add_showing)
_PX_OPTIONS.add_argument("--name", help="name the tasks, as `label` does; the history keeps it")
_RESULT_OPTIONS = make_parser("pxresult", add_showing)
_CONFIG_OPTIONS = make_parser("pxconfig", add_running)

_STAYS_HERE = re.compile(
    r"%{1,2}(auto)?px | %result\b | (autopx\w* | (exit|quit)(\(\))?)\s*$", re.VERBOSE
)
_PARTS = re.compile(
    r"""
    \b(?:[fF][rR]?|[rR][fF])  # an f-string, whose braces belong to the engines
    (?:\"{3}.*?\"{3} | '{3}.*?'{3} | "(?:\\.|[^"\\])*" | '(?:\\.|[^'\\])*')
    | \$(?P<dollar>\$)
    | \$(?P<name>[^\W\d]\w*(?:\.[^\W\d]\w*)*)
    | \{(?P<expression>[^{}]+)\}
    """,
    re.VERBOSE | re.DOTALL,
)


class AutoPx:
    """Turns cells into calls of ``%%px``, except those that control the magics or IPython.

    Attributes
    ----------
    has_side_effects
        Tells IPython not to ask this object whether a cell is complete.
    is_paused
        Whether cells stay as they are, because a cell runs here as well.
    """

    has_side_effects = True

    def __init__(self, suffix: str) -> None:
        self._magic = f"px{suffix}"
        self.is_paused = False

    def __call__(self, lines: list[str]) -> list[str]:
        """Rewrite a cell's lines into a call of ``%%px``, so that it runs on the engines."""
        cell = "".join(lines)
        if self.is_paused or not cell.strip() or _STAYS_HERE.match(cell.lstrip()):
            return lines
        return [f"get_ipython().run_cell_magic({self._magic!r}, '', {cell!r})\n"]


class ParallelMagics:
    """The magics with one suffix, such as ``%px`` and ``%pxresult``, or ``%px_gpu``.

    Parameters
    ----------
    find_view
        Returns the view to use. Called by each magic.
    """

    def __init__(
        self, shell: InteractiveShell, find_view: Callable[[], DirectView], suffix: str
    ) -> None:
        self._shell = shell
        self._find_view = find_view
        self._suffix = suffix
        self._options = CellOptions()
        self._last: tuple[AsyncResult, DirectView] | None = None
        self._auto = AutoPx(suffix)

    def register(self) -> None:
        """Make ``%px``, ``%%px`` and the related magics available in the IPython shell.

        They replace earlier magics with the same names, so activating another view redirects
        them.
        """
        suffix = self._suffix
        names = {
            f"px{suffix}": self.px,
            f"pxresult{suffix}": self.pxresult,
            f"pxconfig{suffix}": self.pxconfig,
            f"autopx{suffix}": self.autopx,
            f"pxdebug{suffix}": self.pxdebug,
        }
        if not suffix:
            names["result"] = self.pxresult  # its name of 2011
        register = self._shell.magics_manager.register_function
        for name, function in names.items():
            register(function, "line", name)
        register(self.cell_px, "cell", f"px{suffix}")
        complete_on_engines(self._shell, f"px{suffix}", self._view, self._is_automatic)

    def _view(self) -> DirectView:
        """Return a view of the engines on which ``%px`` would run code now."""
        return self._find_view()._at(self._options.targets)

    def _parsed(self, parser: MagicArgumentParser, line: str) -> Namespace:
        given: Namespace = parser.parse_argstring(line)  # type: ignore[no-untyped-call]
        if getattr(given, "targets", None) is not None:
            given.targets = targets_of(given.targets, self._shell.ev)
        return given

    def _is_automatic(self) -> bool:
        return self._auto in self._shell.input_transformers_cleanup

    # -- running ---------------------------------------------------------------------------

    @no_var_expand
    @needs_local_scope
    def px(self, line: str, local_ns: Mapping[str, object] | None = None) -> AsyncResult | None:
        """Run a line of code on the engines: ``%px import numpy as np``.

        ``$name`` and ``{expression}`` are replaced by their values here. For options, use
        ``%%px`` or ``%pxconfig``.
        """
        if not line.strip():
            raise UsageError("%px needs code to run, such as: %px import numpy as np")
        option = re.match(r"--[a-z][a-z-]+", line)  # a short one such as -a may be code
        if option is not None and option[0] in _PX_OPTIONS.format_help():
            raise UsageError(
                f"%px has no options: put {option[0]} behind %%px, with the code below it, or"
                " behind %pxconfig, for all later cells"
            )
        code = expanded(line, {**self._shell.user_ns, **(local_ns or {})})
        return self._run(code, self._options)

    def cell_px(self, line: str, cell: str) -> AsyncResult | None:
        """Run the code below ``%%px`` on each of the chosen engines, and show their output.

        Variables that the cell assigns stay on the engines for later cells. Put options behind
        ``%%px``, such as ``--targets 0``, or ``--noblock`` to get an AsyncResult at once.
        """
        given = self._parsed(_PX_OPTIONS, line)
        if given.groupby is not None and given.stream is None:
            given.stream = False  # output cannot be sorted before it is complete
        return self._run(cell, self._options.changed(given))

    def _run(self, code: str, options: CellOptions) -> AsyncResult | None:
        """Run the code of a ``%px`` line or ``%%px`` cell on the engines that `options` names.

        Return None if the call blocks.
        """
        try:
            view = self._find_view()._at(options.targets)
        except IndexError as error:  # no such engine; our frames would bury the message
            vars(error)["_render_traceback_"] = [f"IndexError: {error}"].copy
            raise
        is_blocking = view.block if options.block is None else options.block
        if options.verbose:
            how = "Parallel" if is_blocking else "Async parallel"
            sys.stdout.write(f"{how} execution on engine(s): {_targets_text(view)}\n")
        marked = view.marked(options.name or None, None)
        result = marked._submit(
            builtin_task("execute"), (BOUND, (code,), {}), options.name or "%px"
        )
        self._last = (result, view)
        self._assign(options.out, result)
        error_here = self._run_here(code) if options.local else None
        if options.local:  # both sides have run it, so the program has rebound nothing
            view._connection.engine_names.note_assigned(assigned_by_cell(code))
        if isinstance(error_here, KeyboardInterrupt):
            result.cancel_soon()
        elif is_blocking:
            CellWatch(result, view, options).finish()
        if error_here is not None:
            raise AlreadyDisplayedError(RemoteError(type(error_here).__name__, str(error_here)))
        return None if is_blocking else result

    def _run_here(self, code: str) -> BaseException | None:
        """Run a cell in the user's own IPython shell as well, for ``%%px --local``.

        Return its error, which IPython has already shown, or None. ``%autopx`` is paused
        meanwhile, because it would send the cell to the engines again.
        """
        self._auto.is_paused = True
        try:
            result = self._shell.run_cell(code)  # type: ignore[no-untyped-call]
        finally:
            self._auto.is_paused = False
        error: BaseException | None = result.error_before_exec or result.error_in_exec
        return error

    def _assign(self, name: str, result: AsyncResult) -> None:
        if name:
            self._shell.user_ns[name] = result

    # -- everything else -------------------------------------------------------------------

    def pxresult(self, line: str) -> None:
        """Wait for the last ``%px`` and show its output, for example after ``--noblock``.

        An interrupt ends only the waiting.
        """
        given = self._parsed(_RESULT_OPTIONS, line)
        if self._last is None:
            raise UsageError(f"%px{self._suffix} has not run anything yet")
        result, view = self._last
        options = replace(self._options, signal_on_interrupt=NO_SIGNAL).changed(given)
        self._assign(options.out, result)
        CellWatch(result, view, replace(options, stream=given.groupby is None)).finish()

    def pxconfig(self, line: str) -> None:
        """Set options for all later ``%px`` and ``%%px``. Without options, show them."""
        self._options = options = self._options.changed(self._parsed(_CONFIG_OPTIONS, line))
        if not line.strip():
            view = self._view()
            block = view.block if options.block is None else options.block
            sys.stdout.write(
                f"targets={_targets_text(view)} block={block} stream={options.stream}"
                f" local={options.local} verbose={options.verbose}"
                f" progress-after={options.progress_after:g}"
                f" signal-on-interrupt={options.signal_on_interrupt}\n"
            )

    def pxdebug(self, line: str = "") -> None:
        """Open the debugger where a task has failed, or has stopped at a breakpoint.

        ``%pxdebug`` chooses the last failure, ``%pxdebug 2`` the last one on engine 2, and
        ``%pxdebug ar`` the first one of an AsyncResult. A msg_id works, too.
        """
        client, named = self._find_view().client, line.strip()
        if (parse_task_id(named) or ("",))[0]:
            client.debug(named)
            return
        chosen = self._shell.ev(named) if named else None  # type: ignore[no-untyped-call]
        if integer_of(chosen) is None:
            client.debug(chosen)
        else:
            client.debug(targets=chosen)

    def autopx(self, line: str = "") -> None:
        """Send all cells to the engines from now on, until the next ``%autopx``."""
        transforms = self._shell.input_transformers_cleanup
        if self._is_automatic():
            transforms.remove(self._auto)
        else:
            transforms.append(self._auto)
        state = "enabled" if self._is_automatic() else "disabled"
        sys.stdout.write(f"%autopx{self._suffix} {state}\n")


def _targets_text(view: DirectView) -> str:
    targets = view.targets
    if isinstance(targets, list) and len(targets) > SHOWN_TARGETS_MAX:
        return f"{str(targets[:4])[:-1]}, ..., {str(targets[-4:])[1:]}"
    return str(targets)


for _function, _parser in (
    (ParallelMagics.cell_px, _PX_OPTIONS),
    (ParallelMagics.pxresult, _RESULT_OPTIONS),
    (ParallelMagics.pxconfig, _CONFIG_OPTIONS),
):
    # For `%px?`, which would show the text with the indentation that it has in the class.
    _function.__doc__ = f"{inspect.getdoc(_function)}\n\n{_parser.format_help()}"


# -- local values in the code of a line ------------------------------------------------


def expanded(code: str, names: Mapping[str, object]) -> str:
    """Replace ``$name`` and ``{expression}`` by their values here, as IPython does for magics.

    Expressions that cannot be evaluated here are left unchanged. So are f-strings, sets and
    dictionaries, which IPython would change as well, because this is code and not the arguments
    of a command.
    """

    def value_of(part: re.Match[str]) -> str:
        if part["dollar"]:
            return "$"
        source = part["name"] or part["expression"]
        if source is None or not _refers_to_names(source):
            return part[0]
        try:
            return str(eval(source, dict(names)))
        except Exception:  # noqa: BLE001 - it may be meant for the engines
            return part[0]

    return _PARTS.sub(value_of, code)


def _refers_to_names(source: str) -> bool:
    """Return whether the text between two braces is an expression that uses variables.

    ``a, b`` does not count, because it is the content of a set.
    """
    try:
        expression = ast.parse(source.strip(), mode="eval").body
    except SyntaxError:
        return False
    is_set = isinstance(expression, ast.Tuple | ast.Starred)
    return not is_set and any(isinstance(node, ast.Name) for node in ast.walk(expression))
