"""Connects the debuggers of tasks to the user's prompt or notebook."""

from __future__ import annotations

import contextlib
import math
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from parallelz.client.results.cancelling import cancel_soon
from parallelz.client.results.outcomes import Failed, outcome_of
from parallelz.client.results.output.reader import OutputReader
from parallelz.client.results.task_group import TaskRef, has_failed, places_of
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.debugger import Debugged
from parallelz.display.debugger_time import last_closed_s
from parallelz.errors import NothingToDebug, is_parallelz_error
from parallelz.ids import EngineId, number_of
from parallelz.ipython_shell import is_notebook, running_shell
from parallelz.serialize.functions.definitions import builtin_task
from parallelz.serialize.payload import BOUND, Call
from parallelz.system.python import internals

__tracebackhide__ = is_parallelz_error

BUSY_NOTICE_S = 1.0
COMPLETION_TIMEOUT_S = 2.0
POLL_PERIOD_S = 0.1
QUIT_TIMEOUT_S = 2.0


def wait_or_debug(connection: Connection, is_done: Callable[[], bool]) -> bool:
    """Wait until `is_done` returns True; meanwhile let the user debug tasks that stop.

    A task at a breakpoint never ends by itself, so a plain wait would hang. If nobody can
    answer here, such tasks wait for ``rc.debug()``. The return value is always True.
    """
    stopped = connection.debuggers.stopped
    while True:
        connection.wait(lambda: bool(stopped) or is_done())
        if is_done():
            return True
        if not debug_stopped(connection):
            return connection.wait(is_done)


def debug_stopped(
    connection: Connection, show_output: Callable[[], object] | None = None
) -> bool:
    """Let the user debug the earliest task that waits at a breakpoint, if they can type here.

    The user can type in the main thread of a terminal or notebook. This blocks until the
    debugger closes.

    Parameters
    ----------
    show_output
        Shows what tasks have printed. None: show what this task prints from now on.

    Returns
    -------
    bool
        False if tasks that stop must wait for ``rc.debug()``. Those of `parallelz.map` go on.

    Raises
    ------
    KeyboardInterrupt
        The user pressed Ctrl-C. The debugger has closed then.
    """
    if not connection.debuggers.stopped:
        return True
    if not (connection.debuggers.is_reachable or (_is_user_here() and _may_ask())):
        connection.debuggers.skip_stopped()
        return True
    if not _is_user_here():
        return False
    debugged = _open_first(connection, lambda _: True)
    if debugged is not None:
        converse(connection, debugged, show_output)
        if debugged.last_line.strip() in ("q", "quit", "exit"):
            # Its failure may end the call, and then the next task's debugger must not open.
            number = number_of(debugged.task_id)
            connection.wait(lambda: number not in connection.ledger.awaited, QUIT_TIMEOUT_S)
    return True


def _may_ask() -> bool:
    """Return whether a debugger may prompt for input, as far as a notebook is concerned.

    This is False only in a notebook that runs unattended, as with nbconvert, where nobody could
    answer.
    """
    return not is_notebook() or internals.kernel_allows_input(running_shell())


def _is_user_here() -> bool:
    if threading.current_thread() is not threading.main_thread():
        return False
    return is_notebook() or (sys.stdin is not None and sys.stdin.isatty())


def _open_first(
    connection: Connection, is_wanted: Callable[[Debugged], bool]
) -> Debugged | None:
    """Open the debugger of the earliest stopped task that `is_wanted` accepts."""
    debuggers = connection.debuggers
    for stopped in filter(is_wanted, list(debuggers.stopped.values())):
        if number_of(stopped.task_id) not in connection.ledger.awaited:  # its engine died
            debuggers.stopped.pop(stopped.task_id, None)
        elif (debugged := debuggers.open(stopped.task_id, _theme())) is not None:
            return debugged
    return None


def debug_any(connection: Connection, is_wanted: Callable[[Debugged], bool]) -> bool:
    """Let the user debug a task that waits at a breakpoint; return False if there is none.

    This blocks until the user leaves the debugger.
    """
    debugged = _open_first(connection, is_wanted)
    if debugged is not None:
        with contextlib.suppress(KeyboardInterrupt):  # a way to leave
            converse(connection, debugged)
    return debugged is not None


class _Left(KeyboardInterrupt):
    """Raised when the user presses Ctrl-C at the debugger's prompt, to close the debugger.

    It has a class of its own, because Ctrl-C while the engine runs a command only interrupts
    that command.
    """


def converse(
    connection: Connection, debugged: Debugged, show_output: Callable[[], object] | None = None
) -> None:
    """Let the user debug a task on an engine from this prompt, until the debugger closes.

    Ctrl-C at the prompt closes it. While the engine works, Ctrl-C interrupts the command, and
    the second one closes the debugger.
    """
    debuggers = connection.debuggers
    show = show_output or _output_of(connection, debugged)
    sys.stdout.write(f"[engine {connection.ledger.shown_id(debugged.engine_id)}]\n")
    is_interrupted, is_open = False, True
    try:
        with _completing(connection, debugged):
            while is_open:
                try:
                    is_open = _take_turn(connection, debugged, show)
                    is_interrupted = False
                except _Left:
                    raise
                except KeyboardInterrupt:
                    if is_interrupted:
                        raise
                    is_interrupted = True
                    debuggers.tell(debugged, "interrupt")
    except KeyboardInterrupt:
        debuggers.tell(debugged, "quit")
        raise KeyboardInterrupt from None  # not `_Left`, whose name a traceback would show
    finally:
        debuggers.forget(debugged)
        last_closed_s[0] = time.monotonic()


def _take_turn(
    connection: Connection, debugged: Debugged, show_output: Callable[[], object]
) -> bool:
    """Run one exchange between the user and the debugger of a task on an engine.

    Return whether the debugger is still open.
    """
    awaited, number = connection.ledger.awaited, number_of(debugged.task_id)
    connection.wait(lambda: bool(debugged.said) or number not in awaited)
    if not debugged.said:
        return False  # the engine has died
    said = debugged.said.popleft()
    show_output()
    text, newline, prompt = said.text.rpartition("\n")
    sys.stdout.write(text + newline)
    sys.stdout.flush()
    if said.what == "prompt":
        _answer(connection, debugged, prompt)
    return said.what != "closed"


def _answer(connection: Connection, debugged: Debugged, prompt: str) -> None:
    tell = connection.debuggers.tell
    try:
        line = debugged.last_line = input(prompt)
    except EOFError:
        sys.stdout.write("\n")
        debugged.last_line = "quit"
        tell(debugged, "end of input")
    except KeyboardInterrupt:
        raise _Left from None
    except NotImplementedError:  # a notebook that runs without its user
        tell(debugged, "nobody")
    else:
        tell(debugged, "line", line)


def _output_of(connection: Connection, debugged: Debugged) -> Callable[[], None]:
    """Return a function that prints the new stdout and stderr of the task being debugged.

    Output from before this call is skipped.
    """
    place = connection.ledger.find(debugged.task_id)
    if place is None:
        return lambda: None
    reader = OutputReader(place)
    reader.read()

    def show() -> None:
        if (new := reader.read()) is not None:
            sys.stdout.write(new.texts[0])
            sys.stderr.write(new.texts[1])

    return show


# -- failed tasks -------------------------------------------------------------------------


def debug_first(connection: Connection, places: Sequence[TaskRef]) -> None:
    """Open the debugger of the first of these tasks that has stopped or failed.

    Wait for that if none has.

    Raises
    ------
    NothingToDebug
        All tasks have succeeded, or the engine no longer has the frames.
    """
    ids = {submission.task_id(index) for submission, index in places}
    stopped = connection.debuggers.stopped
    notice_s = time.monotonic() + BUSY_NOTICE_S
    while not debug_any(connection, lambda each: each.task_id in ids):
        failed = next(filter(has_failed, places), None)
        if failed is not None:
            _debug_place(connection, failed)
            return
        if all(submission.answers[index] is not None for submission, index in places):
            raise NothingToDebug("there is nothing to debug, because no task has failed")
        if time.monotonic() > notice_s:
            notice_s = math.inf
            sys.stderr.write(
                "No task has stopped or failed yet. The debugger opens when one does; press"
                " Ctrl-C to give up.\n"
            )
        connection.wait(lambda: bool(ids & stopped.keys()), POLL_PERIOD_S)


def _debug_place(connection: Connection, place: TaskRef) -> None:
    submission, index = place
    submission.mark_failures_seen()
    answer = submission.answers[index]
    assert answer is not None
    if answer.status != "error":
        failed = outcome_of(connection.ledger, submission, index)
        reason = failed.error if isinstance(failed, Failed) else answer.status
        raise NothingToDebug(f"the task did not fail in its function: {reason}")
    debug_failed(connection, submission.task_id(index), answer.engine_id)


def debug_failed(connection: Connection, task_id: str, engine_id: EngineId) -> None:
    """Open the debugger where a task has failed on an engine.

    Parameters
    ----------
    task_id
        May belong to another client. "": the task that failed last on this engine.

    Raises
    ------
    NothingToDebug
        The engine no longer has the frames of the task.
    """
    if engine_id not in connection.ledger.engines:
        cause = connection.ledger.causes.get(engine_id, "no engine has this id")
        raise NothingToDebug(f"engine {engine_id}, where the task failed, is gone: {cause}")
    call: Call = (BOUND, (task_id, _theme()), {})
    submission = connection.submit_direct(builtin_task("debug"), call, [engine_id])
    debugged = connection.debuggers.expect(submission.task_id(0), engine_id)

    def has_come() -> bool:
        return bool(debugged.said) or not submission.pending_count

    try:
        if not connection.wait(has_come, BUSY_NOTICE_S):
            sys.stderr.write(
                f"The debugger opens when engine {engine_id} is free. Ctrl-C gives up.\n"
            )
            connection.wait(has_come)
    except KeyboardInterrupt:
        cancel_soon(connection, places_of(submission))
        raise
    if debugged.said:
        with contextlib.suppress(KeyboardInterrupt):  # a way to leave
            converse(connection, debugged)
        connection.wait(lambda: not submission.pending_count)
        return
    outcome = outcome_of(connection.ledger, submission, 0)
    if isinstance(outcome, Failed):
        raise outcome.error
    if isinstance(outcome, str) and outcome:
        raise NothingToDebug(
            f"engine {engine_id} cannot show where the task failed: {outcome}. To stop tasks"
            f" where they fail, call rc[{engine_id}].execute('%pdb on') and run it again."
            " Without a client, put breakpoint() into your function"
        )


# -- the prompt ---------------------------------------------------------------------------


def _theme() -> str:
    """Return the name of the local IPython's colour theme, or "nocolor" outside IPython."""
    shell = running_shell()
    return "nocolor" if shell is None else str(shell.colors)


@contextlib.contextmanager
def _completing(connection: Connection, debugged: Debugged) -> Iterator[None]:
    """Make Tab at the debugger's prompt complete the remote task's names, during a block.

    It does nothing without a terminal, or in notebooks, where `input` has no completion.
    """
    readline: Any = None
    if not is_notebook() and sys.stdin is not None and sys.stdin.isatty():
        with contextlib.suppress(ImportError):
            import readline
    if readline is None:
        yield
        return
    matches: list[str] = []

    def complete(text: str, state: int) -> str | None:
        if state == 0:
            line = readline.get_line_buffer()[: readline.get_endidx()]
            matches[:] = _completions(connection, debugged, line, readline.get_begidx())
        return matches[state] if state < len(matches) else None

    before = readline.get_completer()
    readline.set_completer(complete)
    is_editline = readline.backend == "editline"  # as in the Pythons of macOS and conda
    readline.parse_and_bind("bind ^I rl_complete" if is_editline else "tab: complete")
    try:
        yield
    finally:
        readline.set_completer(before)


def _completions(
    connection: Connection, debugged: Debugged, line: str, begin: int
) -> list[str]:
    """Ask the debugger on the engine for the Tab completions of the `line` typed so far.

    Each returned string replaces the line from column `begin` on, as readline expects. Return
    [] if the engine does not answer in time.
    """
    connection.debuggers.tell(debugged, "complete", line)
    if not connection.wait(lambda: bool(debugged.said), COMPLETION_TIMEOUT_S):
        return []
    if debugged.said[0].what != "completions":
        return []
    fragment, *texts = debugged.said.popleft().text.split("\n")
    start = line.removesuffix(fragment)
    return [(start + text)[begin:] for text in texts]
