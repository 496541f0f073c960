"""Requests of an attached notebook or console, which run in the engine's main thread."""

from __future__ import annotations

import builtins
import contextlib
import getpass
from collections.abc import Callable, Collection, Iterator
from typing import Any

from IPython.core.completer import provisionalcompleter, rectify_completions
from IPython.utils.tokenutil import token_at_cursor

from parallelz.engine.runtime.cell_output import CellOutput
from parallelz.engine.runtime.hints import add_hint
from parallelz.engine.runtime.namespace import current_shell
from parallelz.engine.runtime.output import output
from parallelz.engine.runtime.user_frames import files_to_skip
from parallelz.serialize.exceptions import describe

Reply = dict[str, Any]
"""The content of a reply in Jupyter's protocol."""


def run_cell(
    code: str,
    shown: CellOutput,
    *,
    silent: bool,
    expressions: dict[str, str],
    ask: Callable[..., str] | None,
) -> Reply:
    """Run a cell in the engine's shell.

    Parameters
    ----------
    shown
        Receives the output.
    expressions
        To evaluate after the cell, by name.
    ask
        Replaces `input` and `getpass`. None: the frontend cannot ask its user.
    """
    shell = current_shell()
    reply: Reply = {"status": "ok", "execution_count": shell.execution_count, "payload": []}
    with output.diverted(shown), _asking(ask):
        try:
            shell.run(code, silent=silent)
            reply["user_expressions"] = shell.user_expressions(expressions)
        except BaseException as error:  # noqa: BLE001 - the user's code may raise SystemExit
            failure = failure_of(error)
            shown.add("error", failure)
            reply |= {"status": "error", **failure}
        finally:
            result, output.execute_result = output.execute_result, None
            if result is not None:
                shown.add("execute_result", result)
    return reply


def failure_of(error: BaseException) -> Reply:
    """Describe an error with the user's own lines of its traceback."""
    add_hint(error)
    info, _ = describe(error, files_to_skip())
    lines = info.traceback.splitlines()
    return {"ename": info.ename, "evalue": info.evalue, "traceback": lines}


@contextlib.contextmanager
def _asking(ask: Callable[..., str] | None) -> Iterator[None]:
    before = builtins.input, getpass.getpass
    if ask is not None:
        builtins.input = getpass.getpass = ask
    try:
        yield
    finally:
        builtins.input, getpass.getpass = before


def complete(code: str, cursor_pos: int) -> Reply:
    """Return how the name at the cursor may continue."""
    with provisionalcompleter():
        found = list(current_shell().Completer.completions(code, cursor_pos))
        found = list(rectify_completions(code, found))
    return {
        "status": "ok",
        "matches": [each.text for each in found],
        "cursor_start": found[0].start if found else cursor_pos,
        "cursor_end": found[0].end if found else cursor_pos,
        "metadata": {},
    }


def inspect(code: str, cursor_pos: int, detail: int, omitted: Collection[str]) -> Reply:
    """Return the documentation of the name at the cursor."""
    name = token_at_cursor(code, cursor_pos)
    try:
        data = current_shell().object_inspect_mime(
            name, detail_level=detail, omit_sections=omitted
        )
    except KeyError:
        data = {}
    return {"status": "ok", "found": bool(data), "data": data, "metadata": {}}
