"""`bind_kernel`, which lets notebooks and consoles attach to an engine."""

from __future__ import annotations

from typing import Any

from parallelz.system.output.warn_user import warn_user
from parallelz.system.python.lending import is_on_engine, lenders
from parallelz.system.sockets import HAS_UNIX_SOCKETS
from parallelz.warning_categories import UsageWarning

_attached: list[Any] = []  # the `AttachedKernel` of this engine, whose module is slow to import


def bind_kernel() -> str:
    """Let Jupyter's consoles and notebooks attach to the engine that runs this.

    Call it on an engine: ``rc[0].apply_sync(bind_kernel)``. Cells run in the namespace of the
    engine, between its tasks. Calling it again returns the same path.

    Returns
    -------
    str
        The connection file on the engine's host, for ``jupyter console --existing FILE``. It
        exists until the engine ends or a frontend shuts the kernel down.

    Raises
    ------
    RuntimeError
        If this process is not an engine.
    ModuleNotFoundError
        If the engine has no ipykernel.
    """
    from parallelz.engine.engine import Engine  # clients import this module, too

    engine = lenders[0] if is_on_engine() else None
    if not isinstance(engine, Engine):
        raise RuntimeError(
            "bind_kernel must run on an engine: call it with rc[0].apply_sync(bind_kernel)"
        )
    if not (_attached and _attached[0].is_open):
        try:
            from parallelz.engine.kernel.kernel import AttachedKernel
        except ModuleNotFoundError as error:
            error.add_note("Install it for the engines: pip install ipykernel")
            raise
        if not HAS_UNIX_SOCKETS:  # and most frontends cannot encrypt
            warn_user(
                "on Windows, other users of the engine's computer can read this kernel's cells"
                " and their output, though they cannot run any",
                UsageWarning,
            )
        _attached[:] = [AttachedKernel(engine)]
        engine.at_end.append(_attached[0].close)
    return str(_attached[0].connection_file)
