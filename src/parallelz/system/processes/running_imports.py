"""Keeps the imports of other threads out of forks, where nobody would finish them."""

from __future__ import annotations

import sys
import time

from parallelz.system.python import internals

STALL_MAX_S = 5.0
_POLL_PERIOD_S = 0.005

_stalled: set[str] = set()


def wait_for_imports() -> None:
    """Before a fork, wait until other threads have finished their imports.

    The fork would inherit half-imported modules, which nobody would finish. The wait also ends
    if no new module has appeared for `STALL_MAX_S`.

    An import may never end: its module may run a server, or wait for this very thread.
    """
    module_count, give_up_s = 0, 0.0
    while running := internals.imports_of_other_threads() - _stalled:
        if len(sys.modules) > module_count:
            module_count, give_up_s = len(sys.modules), time.monotonic() + STALL_MAX_S
        elif time.monotonic() > give_up_s:
            _stalled.update(running)
            return
        time.sleep(_POLL_PERIOD_S)


def abandon_imports() -> None:
    """In a new fork, clean up the imports that other threads of the parent were running.

    Their locks are released. A half-imported module is removed, so that the fork imports it
    again, unless its import had stalled, as it does if the module runs a server.
    """
    for name in internals.imports_of_other_threads():
        internals.forget_import_lock(name)
        spec = getattr(sys.modules.get(name), "__spec__", None)
        if name not in _stalled and internals.is_being_imported(spec):
            del sys.modules[name]
