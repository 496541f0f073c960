"""Shows uncaught errors of tasks briefly, and adds hints to others.

Arrays that came from an engine are read-only; numpy's error cannot say why.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable
from functools import partial
from traceback import walk_stack
from typing import Any, cast

from parallelz.display.explained import is_explained, shortened
from parallelz.errors import ParallelzError, RemoteError, has_our_frames, rendered_traceback
from parallelz.ipython_shell import running_shell
from parallelz.serialize.exceptions import READ_ONLY_HINT, add_read_only_hint
from parallelz.serialize.modules import user_modules
from parallelz.system.output import streams
from parallelz.system.python import open_clients


def give_hints(kind: type[BaseException] | None = None) -> None:
    """Install hooks that shorten the tracebacks of uncaught errors, and add hints to them.

    The hooks stay until the last client is closed, or until they have shown an error. `kind` is
    the class of an error that is on its way to them.
    """
    open_clients.after_last_client.add(_remove_hooks)
    if getattr(sys.excepthook, "func", None) is not _hint_first:
        sys.excepthook = partial(_hint_first, sys.excepthook)
    if (shell := running_shell()) is None:
        return
    is_first = _end_cell not in shell.events.callbacks["post_run_cell"]
    if is_first or kind is not None:
        from parallelz.display.error_display import show_users_lines

        show_users_lines(shell, kind)
    if is_first:
        shell.events.register("post_run_cell", _end_cell)
        user_modules.end_cell()  # for the cells that ran without the hook


def expect_error(error: BaseException) -> None:
    """Install the hooks if they would shorten an error that is being raised."""
    if _is_in_embedded_console():
        return  # with a hook, the error would go to stderr instead of the console's window
    if isinstance(error, ParallelzError | KeyboardInterrupt) or is_explained(error):
        give_hints(type(error))


def _is_in_embedded_console() -> bool:
    """Return whether this runs in a console of the module `code` that has its own `write`."""
    return any(
        frame.f_code.co_qualname == "InteractiveInterpreter.runcode"
        and getattr(frame.f_locals["self"].write, "__module__", None) != "code"
        for frame, _ in walk_stack(sys._getframe())
    )


def _remove_hooks() -> None:
    hook, error = sys.excepthook, sys.exception()
    # An error may end a ``with`` block. The hooks then stay until they have shown it.
    is_ours = isinstance(hook, partial) and hook.func is _hint_first
    if is_ours and not (
        error is not None and (isinstance(error, ParallelzError) or is_explained(error))
    ):
        sys.excepthook = cast("partial[object]", hook).args[0]
    if error is None:
        _leave_shell()
    else:
        _add_hint(error)


def _leave_shell() -> None:
    if (shell := running_shell()) is not None:
        from parallelz.display.error_display import show_all_lines

        show_all_lines(shell)
        with contextlib.suppress(ValueError):  # the shell is younger than the client
            shell.events.unregister("post_run_cell", _end_cell)


def _hint_first(
    then: Callable[..., object], kind: type, error: BaseException, trace: object
) -> None:
    """Act as `sys.excepthook`: add a hint to an error about a read-only array, then show it.

    `then` is the previous hook. It shows the error, unless it is the default hook and the error
    comes from parallelz. Such an error gets a shorter traceback.
    """
    _add_hint(error)
    # Ubuntu installs apport's hook in every program.
    is_default = then is sys.__excepthook__ or "apport" in str(getattr(then, "__module__", ""))
    if is_default and isinstance(error, RemoteError):
        # Not for other errors. This import calls `eval`, after which Python forgets that it
        # must die by SIGINT, so a shell's loop would go on after Ctrl-C.
        from parallelz.display.error_text import error_text

        streams.write("stderr", f"{error_text(error)}\n")
    elif is_default and (isinstance(error, ParallelzError) or _is_interrupted_wait(error)):
        with shortened(error):
            streams.write("stderr", "\n".join([*rendered_traceback(error), ""]))
    elif is_default and is_explained(error):
        with shortened(error) as short:
            then(kind, error, short)
    else:
        then(kind, error, trace)
    # A console of the module `code` shows errors itself only with the default hook.
    if not open_clients.pumps and getattr(sys.excepthook, "func", None) is _hint_first:
        sys.excepthook = cast("partial[object]", sys.excepthook).args[0]


def _add_hint(error: BaseException) -> bool:
    """Add the hint about read-only arrays if an error lacks it; return whether it was added."""
    if isinstance(error, RemoteError) and READ_ONLY_HINT in error.traceback:
        return False
    return add_read_only_hint(error)


def _is_interrupted_wait(error: BaseException) -> bool:
    return isinstance(error, KeyboardInterrupt) and has_our_frames(error.__traceback__)


def _end_cell(result: Any) -> None:  # noqa: ANN401 - of IPython
    user_modules.end_cell()
    error = result.error_in_exec
    if error is not None and _add_hint(error):
        sys.stderr.write(READ_ONLY_HINT + "\n")  # the traceback has been printed
    if not open_clients.pumps:
        _leave_shell()
