"""Registers the magics in the running IPython shell, if there is one."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Sequence
from typing import Any, cast

from parallelz.client.views.direct import DirectView
from parallelz.ipython_shell import running_shell
from parallelz.warning_categories import UsageWarning

Shell = Any
"""The shell of IPython, whose module is slow to import."""


FindClients = Callable[[], Sequence[Any]]
"""Returns the open clients of this process."""


def activate(view: DirectView, suffix: str) -> None:
    """Make IPython's magics, such as ``%px``, run code on the engines of `view`.

    `suffix` is appended to their names: "_gpu" gives ``%px_gpu``.
    """
    shell = running_shell()
    if shell is None:
        warnings.warn(
            "activate() has no effect here, because only IPython and Jupyter have magics",
            UsageWarning,
            stacklevel=3,
        )
        return
    register(shell, lambda: view, suffix)


def activate_for_first(find_clients: FindClients) -> None:
    """Register ``%px`` and the other magics in IPython, unless it has a ``%px`` already."""
    shell = running_shell()
    if shell is not None and "px" not in shell.magics_manager.magics["line"]:
        load(shell, find_clients)


def load(shell: Shell, find_clients: FindClients) -> None:
    """Register ``%px`` and the other magics in IPython, as for ``%load_ext parallelz``.

    At each call, a magic uses the first open client from `find_clients` that a variable of the
    user refers to, or else the first of all.
    """
    register(shell, lambda: _view_of_first(shell, find_clients()), "")


def register(shell: Shell, find_view: Callable[[], DirectView], suffix: str) -> None:
    """Add ``%px`` and the other magics to an IPython shell, with `suffix` on their names.

    Each call of a magic runs on the view that `find_view` returns at that time.
    """
    from parallelz.client.magics.completion import complete_keys
    from parallelz.client.magics.parallel_magics import ParallelMagics
    from parallelz.display.error_display import show_users_lines

    ParallelMagics(shell, find_view, suffix).register()
    complete_keys(shell)
    show_users_lines(shell)


def _view_of_first(shell: Shell, clients: Sequence[Any]) -> DirectView:
    """Return a view of all engines of the first client that a variable of the user refers to.

    If there is none, use the first client. The variables matter because an old client may stay
    open for a while after a cell has assigned a new one to its name.
    """
    if not clients:
        from IPython.core.error import UsageError

        raise UsageError(
            "%px needs a client, and none is open: connect with rc = parallelz.Client(), or"
            " start engines with rc = parallelz.Cluster(n=4).start_and_connect_sync()"
        )
    names = shell.user_ns.items()
    named = {id(value) for name, value in names if not name.startswith("_")}
    chosen = next((client for client in clients if id(client) in named), clients[0])
    return cast("DirectView", chosen.direct_view(block=True))
