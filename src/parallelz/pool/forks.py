"""Starts the processes of a local `Pool` as forks of the program, where that is safe."""

from __future__ import annotations

import gc
import importlib
import itertools
import logging
import os
import sys
import warnings
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from traceback import walk_stack
from typing import cast

from parallelz.cluster import Cluster
from parallelz.cluster.for_pools import config_of, configure_workers
from parallelz.errors import ClusterError
from parallelz.ipython_shell import running_shell
from parallelz.launch.config.options import ClusterConfig
from parallelz.options.map_mode import DEFAULT_MODE, MapMode
from parallelz.serialize.by_value.captured import Survey, members_of
from parallelz.serialize.by_value.contents import Contents
from parallelz.serialize.by_value.inherited import Heritage, scan_program
from parallelz.serialize.by_value.walk import used_by, walk
from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.modules import user_modules
from parallelz.serialize.payload import SIMPLE_TYPES
from parallelz.serialize.reducers.arrays import array_type
from parallelz.system.output import streams
from parallelz.system.output.warn_user import warn_user
from parallelz.system.processes.forks import (
    FORKS_SAFELY,
    flush_streams,
    fork_program,
    library_with_threads,
    open_descriptors,
)
from parallelz.system.python import internals
from parallelz.system.python.lending import is_on_engine
from parallelz.system.unsharing import resources
from parallelz.system.unsharing.connections import has_process_lock
from parallelz.warning_categories import CorrectnessWarning, UsageWarning

_CONTROLLER = "parallelz.cli.ipcontrollerz"
_OF_FORKS = (
    _CONTROLLER,
    "parallelz.controller.process",
    "parallelz.controller.serving",
    "parallelz.engine.process",
    "parallelz.engine.tasks.builtin_tasks",
    "multiprocessing.util",
)
_METHODS = ("fork", "forkserver", "spawn")

_map_numbers = itertools.count()


def check_context(context: object) -> None:
    """Warn about the name of a start method that does not exist."""
    if isinstance(context, str) and context not in _METHODS:
        warn_user(
            f'the context {context!r} is unknown, and has no effect. Pass "spawn" for workers'
            ' that are new processes, or "fork" for forks of the program',
            UsageWarning,
        )


def _method_of(context: object) -> str | None:
    if isinstance(context, str):
        return context if context in _METHODS else None
    return internals.start_method_of(context)


def may_fork(
    cluster: Cluster,
    context: object,
    *,
    is_expected: bool = True,
    blame: Callable[[str], object] = lambda _: None,
) -> bool:
    """Return whether to fork the workers; warn a script that expects that in vain.

    If only the threads of a library prevent forks, `blame` is called with its name.
    """
    config = config_of(cluster)
    if config is None or not _is_beside_program(config):
        return False
    if _chosen_method(context) not in ((None, "fork") if FORKS_SAFELY else ("fork",)):
        return False
    if not FORKS_SAFELY:
        why = "only Linux forks safely"
    elif config.controller.history.store != "none":
        why = "a history must keep tasks that other clusters can run"
    elif config.engine.memory_limit:
        why = "the program's memory would count towards their memory_limit"
    elif library := library_with_threads():
        blame(library)
        why = f"{library} runs threads already, and would hang there. Create the pool earlier"
    else:
        return True
    if is_expected:
        _warn_once(why)
    return False


def share_streams(cluster: Cluster) -> None:
    """Let workers that are not forks write to the program's streams, too, if they can.

    Otherwise their output is captured, which limits its length. A history needs that.
    """
    if (config := config_of(cluster)) is None:
        return
    has_history = config.controller.history.store != "none"
    if _is_beside_program(config) and streams.are_original() and not has_history:
        flush_streams()
        configure_workers(cluster, keeps_streams=True)


def _is_beside_program(config: ClusterConfig) -> bool:
    """Return whether the cluster is local, and this process is neither kernel nor engine."""
    is_local = {config.cluster.engines, config.cluster.controller} <= {None, "local"}
    in_kernel = "ipykernel" in sys.modules and hasattr(running_shell(), "kernel")
    return is_local and not (in_kernel or is_on_engine())


@cache
def _warn_once(why: str) -> None:
    warn_user(
        f"the workers of this pool are not forks of the program, because {why}. They lack its"
        " open files and locks, and what it has changed in modules. To accept this, pass"
        ' context="spawn", or that as the mp_context of an executor',
        CorrectnessWarning,
    )


def _chosen_method(context: object) -> str | None:
    """Return the start method that the program has asked for, if any."""
    if name := _method_of(context):
        return name
    module = sys.modules.get("multiprocessing")
    method: str | None = module.get_start_method(allow_none=True) if module else None
    if module is None or method != module.get_all_start_methods()[0]:
        return method
    # The first Lock or Queue fixes the default, which then looks as if it had been chosen.
    word = "set_start_method"
    frames = (frame for frame, _ in walk_stack(sys._getframe()))
    scripts = (each.f_code for each in frames if each.f_globals.get("__name__") == "__main__")
    if any(word in facts_of(code).words for code in scripts):
        return method
    sources = user_modules.current().sources.values()
    return method if any(word in (each.text or "") for each in sources) else None


class Forks:
    """A `launch.launcher.Fork` for the cluster of a pool. Create it before the cluster starts.

    Parameters
    ----------
    roots
        Objects that workers need, besides those of the script.
    mode
        With `fresh_workers`, they only serve one map, and `roots` are its function and its
        sequences. Read iterators before, because they may change variables. `copies` says
        whether its tasks get copies of anything.
    context
        That of the map.

    Attributes
    ----------
    resources
        What the workers of a map must not share. None: they share it, or the map has ended.
    shares_by_guess
        Whether connections stay shared only because the function has a lock.
    """

    def __init__(
        self,
        cluster: Cluster,
        roots: Sequence[object],
        *,
        mode: MapMode = DEFAULT_MODE,
        context: object = None,
    ) -> None:
        config = config_of(cluster)
        assert config is not None
        if mode.fresh_workers and next(_map_numbers) > 0:
            _import_for_forks()
        self._thread_count = config.engine.threads or 0
        self._descriptors = open_descriptors()  # later ones belong to the pool
        self._has_forked = self.shares_by_guess = False
        may_overlap = not mode.fresh_workers or (
            bool(mode.copies) and any(map(_brings_members, roots))
        )
        if mode.fresh_workers:
            gc.unfreeze()  # or the scan would miss files; the forks freeze everything again
        heritable, objects = scan_program(
            resources.kinds() if mode.fresh_workers else frozenset()
        )
        self.heritage = Heritage(roots, heritable, mode=mode, may_overlap=may_overlap)
        self.resources: resources.ProgramResources | None = None
        if mode.fresh_workers:
            self.resources = resources.ProgramResources(objects, self._descriptors)
            lost = self.resources.connections
            if (config.cluster.n_max or config.cluster.n) == 1 or _method_of(context) == "fork":
                lost.clear()  # the workers take turns
            elif lost and has_process_lock(objects) and _reaches_lock(roots):
                lost.clear()
                self.shares_by_guess = True
        configure_workers(cluster, self)

    def controller(self, arguments: Sequence[str], log: int, fds: Sequence[int]) -> int:
        """Fork the controller, which then need not import much."""
        return fork_program(partial(_run_controller, arguments), {1, 2, *fds}, log)

    def supervisor(
        self, arguments: Sequence[str], log: int, variables: Mapping[str, str], n: int
    ) -> int:
        """Fork the supervisor, which forks the workers."""
        if self._has_forked and (library := library_with_threads()):
            raise ClusterError(f"new workers cannot be forked, because {library} runs threads")
        self._has_forked = True
        run = partial(self._run_supervisor, arguments, log, variables, n)
        return fork_program(run, {1, 2, log, *self._descriptors})

    def _run_supervisor(
        self, arguments: Sequence[str], log: int, variables: Mapping[str, str], n: int
    ) -> int:
        from parallelz.engine import process  # most programs need none of it
        from parallelz.engine.isolation import inheriting

        os.environ.update(variables)
        inheriting.begin_supervisor(self.heritage, self.resources, self._thread_count, n)
        with open(log, "w", encoding="utf-8", closefd=False) as events:
            return process.main(arguments, events)


@cache
def _import_for_forks() -> None:
    """Import what each controller and supervisor would, for a program with several maps."""
    for name in _OF_FORKS:
        importlib.import_module(name)


def _reaches_lock(roots: Sequence[object]) -> bool:
    """Return whether the function or the items of a map lead to a lock of `multiprocessing`."""
    reached: list[object] = []

    def code_in(data: object) -> list[object]:
        contents = Contents(data)
        reached.extend(contents.opaque)
        return [*contents.code, *contents.classes]

    for _ in walk(tuple(roots), code_in, inside=used_by):
        pass
    return has_process_lock(reached)


def _brings_members(root: object) -> bool:
    """Return whether the function or a sequence of a map has mutable objects to be copied.

    A task must find such an object in the globals as well, if they contain it.
    """
    if callable(root):
        survey = Survey()
        for _ in walk(root, survey.code_in, inside=lambda _: ()):  # closures are inherited
            pass
        return bool(survey.members())
    if type(root) is array_type():  # its items are new objects
        return bool(root.dtype.hasobject)  # type: ignore[attr-defined]
    if type(root) not in (list, tuple):
        return type(root) is not range
    items = cast("Sequence[object]", root)
    if SIMPLE_TYPES.issuperset(map(type, items)):
        return False
    # Mostly the first item decides.
    return any(members_of(tuple(each), is_carried=True) for each in (items[:1], items))


def _run_controller(argv: Sequence[str]) -> int:
    """Run a controller without the settings and modules of the program."""
    script_dir = os.path.dirname(os.path.abspath(sys.argv[0]))
    sys.path[:] = [each for each in sys.path if each not in ("", script_dir, os.getcwd())]
    sys.settrace(None)
    sys.setprofile(None)
    warnings.simplefilter("ignore")
    logging.root.handlers.clear()
    logging.disable(logging.NOTSET)
    return int(importlib.import_module(_CONTROLLER).main(argv))
