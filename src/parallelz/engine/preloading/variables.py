"""Environment variables that an engine sets too late for its preloaded libraries.

Programs often set a variable in a first task or an initializer, and import the library after
that. A preloaded library has read its variables by then. So its thread pools follow their
variables from now on, and other changes give a warning.
"""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Iterable, Mapping
from typing import Any

from parallelz.engine.tasks.thread_pools import native_pools
from parallelz.system.machine.cores import THREAD_VARIABLES
from parallelz.worker.output.capture import output

_POOLS = {  # as threadpoolctl names them
    "OMP_NUM_THREADS": "openmp",
    "OPENBLAS_NUM_THREADS": "openblas",
    "MKL_NUM_THREADS": "mkl",
    "BLIS_NUM_THREADS": "blis",
}
_SETTERS = {
    "OMP_NUM_THREADS": ("pyarrow", "set_cpu_count"),
    "NUMEXPR_NUM_THREADS": ("numexpr", "set_num_threads"),
}
_OTHER_PREFIXES = {"numpy": ("NPY_", "OPENBLAS_", "MKL_"), "pyarrow": ("ARROW_",)}


def watch_variables(modules: Iterable[str], at_import: Mapping[str, str]) -> None:
    """Watch for environment variables that are set too late for these preloaded modules.

    A new value of a variable such as ``OMP_NUM_THREADS`` resizes the library's thread pool.
    Other variables of the library cause a warning. `at_import` is the environment in which the
    modules were imported.
    """
    known, putenv = dict(at_import), os.putenv
    packages = {name.partition(".")[0] for name in modules}

    @functools.wraps(putenv)
    def put_and_apply(key: Any, value: Any, /) -> None:  # noqa: ANN401 - bytes, except on Windows
        putenv(key, value)
        name, text = os.fsdecode(key), os.fsdecode(value)
        if known.get(name) != text:
            known[name] = text
            if name in THREAD_VARIABLES:
                _resize(name, text)
            else:
                _warn_if_too_late(name, packages)

    os.putenv = put_and_apply
    if known.get("OPENBLAS_NUM_THREADS") != "1":
        # A fork ends its threads. Version 0.3.30 may deadlock if it restarts them by itself.
        for pool in native_pools(len(sys.modules)):
            if pool.internal_api == "openblas":
                pool.set_num_threads(pool.num_threads)


def _resize(name: str, text: str) -> None:
    if not (text.isdecimal() and (count := int(text))):
        return
    for pool in native_pools(len(sys.modules)) if name in _POOLS else ():
        if pool.internal_api == _POOLS[name]:
            pool.set_num_threads(count)
    module, setter = _SETTERS.get(name, ("", ""))
    if (set_count := getattr(sys.modules.get(module), setter, None)) is not None:
        set_count(count)


def _warn_if_too_late(name: str, packages: Iterable[str]) -> None:
    for package in packages:
        if name.startswith((f"{package.upper()}_", *_OTHER_PREFIXES.get(package, ()))):
            output.add_facts(
                warning=f"a task has set {name}, which {package} may ignore, because it was"
                " imported before the engine started. Set the variable in startup_code, or"
                " start the cluster with preload=False"
            )
