"""Gives the thread pools of numerical libraries the cores that a task has asked for."""

from __future__ import annotations

import contextlib
import functools
import os
import sys
import warnings
from collections.abc import Callable
from typing import Any

from parallelz.system.machine.cores import CORES_VARIABLE, THREAD_VARIABLES
from parallelz.system.python.after_import import call_after_import
from parallelz.warning_categories import PerformanceWarning

NUMBA_POOL = "numba.np.ufunc.parallel"
NUMBA_VARIABLE = "NUMBA_NUM_THREADS"
MPI_DEFAULTS = {
    **dict.fromkeys(("OMPI_MCA_ras", "PRTE_MCA_ras"), "^slurm,tm,pbs,gridengine,lsf"),
    "OMPI_MCA_rmaps_base_oversubscribe": "1",
    "OMPI_MCA_hwloc_base_binding_policy": "none",
    "PRTE_MCA_rmaps_default_mapping_policy": ":oversubscribe",
    "PRTE_MCA_hwloc_default_binding_policy": "none",
}
"""For Open MPI 4 and 5. Otherwise `mpiexec` counts the slots of the whole job instead of the
task's cores, and binds the ranks of all tasks to the same first cores."""


def call_with_threads(count: int, function: Callable[..., object], *args: object) -> object:
    """Call a function while libraries and programs use `count` threads.

    Afterwards each library has what it had before, or what it would have got at its import.
    """
    names = (CORES_VARIABLE, *THREAD_VARIABLES)
    defaults = {name: text for name, text in MPI_DEFAULTS.items() if name not in os.environ}
    variables = {name: os.environ.get(name) for name in (*names, *defaults)}
    before = {pool.filepath: pool.num_threads for pool in native_pools(len(sys.modules))}
    torch = sys.modules.get("torch")
    torch_count = 0 if torch is None else torch.get_num_threads()
    try:
        os.environ.update(defaults)
        for name in names:
            _set_variable(name, str(count))
        _resize(count, {}, count)
        return function(*args)
    finally:
        for name, text in variables.items():
            _set_variable(name, text)
        usual = os.environ.get(THREAD_VARIABLES[0], "").partition(",")[0]
        usual_count = max(int(usual), 1) if usual.isdecimal() else 1
        _resize(usual_count, before, torch_count or usual_count)


def _set_variable(name: str, text: str | None) -> None:
    # numba refuses to compile if its variable in `os.environ` changes, so only programs see it.
    if text is None:
        os.environ.pop(name, None)
        os.unsetenv(name)
    elif name == NUMBA_VARIABLE:
        os.putenv(name, text)
    else:
        os.environ[name] = text


def _resize(count: int, by_library: dict[str, int], torch_count: int) -> None:
    if (torch := sys.modules.get("torch")) is not None:
        torch.set_num_threads(torch_count)
    for pool in native_pools(len(sys.modules)):
        pool.set_num_threads(by_library.get(pool.filepath, count))
    call_after_import(NUMBA_POOL, functools.partial(_resize_numba, count), now=True)


@functools.lru_cache(maxsize=1)
def native_pools(_module_count: int) -> list[Any]:
    """Return threadpoolctl's controllers for the loaded BLAS and OpenMP libraries.

    The search is slow, so its result is cached. Callers pass ``len(sys.modules)``, so that it
    is repeated after an import.
    """
    from threadpoolctl import ThreadpoolController

    with warnings.catch_warnings(action="ignore"):  # about several OpenMP libraries
        return list(ThreadpoolController().lib_controllers)


def _resize_numba(count: int) -> None:
    """Make numba's parallel code use `count` threads, through its private names.

    Its public function cannot exceed the number of threads that it had at its import.
    """
    pool: Any = sys.modules[NUMBA_POOL]
    with contextlib.suppress(AttributeError):  # these names are not public
        if not pool._is_initialized:
            pool.NUM_THREADS = count
        else:
            if pool.threading_layer() == "workqueue" and count > pool.NUM_THREADS:
                warnings.warn(
                    f"numba keeps {pool.NUM_THREADS} threads instead of {count}, because its"
                    " workqueue layer cannot grow; install tbb or OpenMP on the engines",
                    PerformanceWarning,
                    stacklevel=1,
                )
                count = pool.NUM_THREADS
            pool._set_num_threads(count)
        pool.config.NUMBA_NUM_THREADS = count
        pool.snt_check = pool.gen_snt_check()
