"""Finds out which start method the program wants for its workers, such as fork or spawn."""

from __future__ import annotations

import sys
from functools import cache
from traceback import walk_stack

from parallelz.ipython_shell import is_ipykernel
from parallelz.safe_strings import brief_repr
from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.modules import user_modules
from parallelz.system.output.warn_user import warn_user
from parallelz.system.processes.forks import (
    FORKS_SAFELY,
)
from parallelz.system.python import internals
from parallelz.system.python.finished_imports import fully_imported
from parallelz.system.python.lending import is_on_engine
from parallelz.warning_categories import UsageWarning

_METHODS = ("fork", "forkserver", "spawn")

AS_SCRIPT = "script"
"""The `context` with which a map in a notebook gets the workers that a script would get.

It skips the further rules for forks of a kernel.
"""


def check_context(context: object, *, is_of_map: bool = False) -> None:
    """Warn if the ``context`` argument of a map or pool is a string that names nothing.

    Such a string is ignored, so after a typo, the user would silently get the default kind of
    workers.
    """
    # Not `isinstance`, because programs also pass the module, or a context of a similar one.
    if not (context is None or isinstance(context, str) or hasattr(context, "Process")):
        raise TypeError(
            'context must be a string such as "spawn", or a context of multiprocessing, not'
            f" {brief_repr(context)}"
        )
    known = (*_METHODS, AS_SCRIPT) if is_of_map else _METHODS
    if isinstance(context, str) and context not in known:
        choices = (
            '"spawn" for workers that are new processes, or "fork" for forks of the program'
        )
        if is_of_map:
            more = '"threads" for threads, "script" for the workers that a script would get'
            choices = f"{more}, {choices}"
        text = (
            f"the context {brief_repr(context)} is unknown, and has no effect. Pass {choices}"
        )
        warn_user(text, UsageWarning)


def method_of(context: object) -> str | None:
    """Return "fork", "forkserver" or "spawn" for the ``context`` argument of a map or pool.

    Return None if `context` chooses no known method.
    """
    if isinstance(context, str):
        return context if context in _METHODS else None
    return internals.start_method_of(context)


def wants_forks(context: object) -> bool:
    """Return whether the program has chosen forks, or runs on Linux and has chosen nothing.

    The choice is `context`, or else what was passed to `multiprocessing.set_start_method`.
    """
    return _chosen_method(context) in ((None, "fork") if FORKS_SAFELY else ("fork",))


def is_kernel_or_engine() -> bool:
    """Return whether this is a worker, or a kernel, which only a map forks."""
    return is_ipykernel() or is_on_engine()


def is_kernel() -> bool:
    """Return whether this is a notebook's kernel, and not a worker that has one attached."""
    return is_ipykernel() and not is_on_engine()


def wants_forks_of_kernel(context: object) -> bool:
    """Return whether a map with this ``context`` insists on forks of a notebook's kernel."""
    return isinstance(context, str) and context == AS_SCRIPT and is_kernel()


@cache
def warn_of_unforked_kernel(why: str) -> None:
    """Say why `AS_SCRIPT` brings no forks in this kernel; once for each reason."""
    warn_user(
        f'context="{AS_SCRIPT}" has no effect here. The workers are not copies of the kernel,'
        f" because {why}",
        UsageWarning,
    )


def _chosen_method(context: object) -> str | None:
    """Return the start method that the program has asked for, if any.

    Python's own default does not count as a choice.
    """
    if name := method_of(context):
        return name
    module = fully_imported("multiprocessing")
    if module is None:
        return None
    method: str | None = module.get_start_method(allow_none=True)
    if method != module.get_all_start_methods()[0]:
        return method
    # The first Lock or Queue fixes the default, which then looks as if it had been chosen.
    word = "set_start_method"
    frames = (frame for frame, _ in walk_stack(sys._getframe()))
    scripts = (each.f_code for each in frames if each.f_globals.get("__name__") == "__main__")
    if any(word in facts_of(code).words for code in scripts):
        return method
    sources = user_modules.current().sources.values()
    return method if any(word in (each.text or "") for each in sources) else None
