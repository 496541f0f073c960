"""Saves the finished results of a map that stops early: in its exception, and for a prompt."""

from __future__ import annotations

import sys
from typing import Any

from parallelz.ipython_shell import is_interactive, running_shell
from parallelz.protocol.safe_strings import counted
from parallelz.system.output.warn_user import warn_user
from parallelz.system.python.lending import is_on_engine
from parallelz.warning_categories import UsageWarning

_kept: list[dict[int, Any]] = [{}]


def finished_results() -> dict[int, Any]:
    """Return what a `map` had finished before an error or Ctrl-C, by the numbers of its items.

    A notebook or prompt keeps these results until another map stops early with results. To free
    them sooner, call ``finished_results().clear()``. A script keeps none: catch the exception,
    and read its ``results``.
    """
    if not _has_prompt():
        warn_user(
            "only a notebook or prompt keeps finished results. In a script, catch the exception"
            " of the map, and read its attribute `results`",
            UsageWarning,
        )
    return _kept[0]


def keep_for_prompt(results: dict[int, object]) -> None:
    """Keep results apart from their exception, which the next typing mistake would free."""
    if results and _has_prompt():
        _kept[0] = results


def add_results(error: BaseException, results: dict[int, object]) -> None:
    """Give an exception the finished results, without hiding an attribute of its own."""
    keep_for_prompt(results)
    attributes, name = vars(error), "parallelz_results"
    # An error of a nested map comes with the results of that one.
    is_nested = name in attributes and attributes.get("results") is attributes[name]
    attributes[name] = results
    if is_nested or not ("results" in attributes or hasattr(type(error), "results")):
        name = "results"
        attributes[name] = results
    if not results or is_on_engine():
        return
    them = "it" if len(results) == 1 else "them"
    advice = f"Catch this error to get {them} from error.{name}"
    if _has_prompt():
        advice = f"Get {them} with {_call_to_type()}"
    error.add_note(f"{counted(len(results), 'result')} had finished. {advice}.")


def _has_prompt() -> bool:
    return (is_interactive() or bool(sys.flags.inspect)) and not is_on_engine()


def _call_to_type() -> str:
    """Return a call of `finished_results` that works with the user's imports."""
    shell = running_shell()
    variables = vars(sys.modules["__main__"]) if shell is None else shell.user_ns
    for name, value in [*variables.items()]:
        if value is sys.modules["parallelz"] and not name.startswith("_"):
            return f"{name}.finished_results()"
    return "import parallelz; parallelz.finished_results()"
