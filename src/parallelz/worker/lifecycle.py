"""Starts and ends a worker that is a fork of the program: a bare fork, or a forked engine.

For a local `Pool`, the program forks the supervisor, which forks each engine, replacements too.
So all of them start from the program as it was at that moment. They work in its ``__main__``,
and write to its standard output.

A bare fork has no supervisor, so it calls both `begin_supervisor` and `begin_worker`.
`parallel_map.bare` lists the other steps of its start; those of an engine are in
`engine.supervisor.children` and `engine.engine`.
"""

from __future__ import annotations

import gc
import os
import sys
from typing import NamedTuple

from parallelz.ipython_shell import is_ipykernel, running_shell
from parallelz.serialize.by_value import inherited
from parallelz.serialize.modules.importer import importable
from parallelz.system.machine.libraries import flush_fortran, limit_loaded_libraries
from parallelz.system.output.warn_user import warn_program
from parallelz.system.processes.forks import open_descriptors, opened_at_fork
from parallelz.system.python import internals
from parallelz.system.unsharing.exit_handlers import run_exit_handlers
from parallelz.system.unsharing.files import finish_files
from parallelz.system.unsharing.kernel import leave_kernel
from parallelz.system.unsharing.resources import ProgramResources


class Program(NamedTuple):
    """What a forked worker knows about the user's program from which it was forked."""

    names: dict[str, object]  # the globals of its script
    descriptors: set[int]
    has_own_streams: bool  # whether its `sys.stdout` and `sys.stderr` work in another process
    is_captured: bool  # whether all output goes through the client, which draws a progress bar
    resources: ProgramResources | None  # None: workers share them, as in `multiprocessing`
    is_kernel: bool  # whether it is a notebook's kernel, which only a map can fork


program: Program | None = None


def resources() -> ProgramResources | None:
    """Return the record of the program's open files and connections, in a map's fork.

    Return None in a process that was not forked for a map.
    """
    return None if program is None else program.resources


def begin_supervisor(
    heritage: inherited.Heritage,
    resources: ProgramResources | None,
    thread_count: int,
    core_share: int,
    *,
    forks_engines: bool = True,
) -> None:
    """Prepare a new fork of the program, which will fork engines or run tasks itself.

    Parameters
    ----------
    heritage
        The record of the objects that this process has inherited.
    resources
        The program's open files and connections. None: workers share them, as a pool's do.
    thread_count, core_share
        How many threads the numerical libraries of each engine may use. If `thread_count` is 0,
        the limit is `core_share`, the engine's share of the cores.
    forks_engines
        False for a process that runs tasks itself, and so needs no list of its open files.
    """
    global program
    import multiprocessing.util  # slow, and other engines need none of it

    internals.stop_recording_warnings()  # nobody would read this copy of the list
    is_kernel = resources is not None and is_ipykernel()
    if resources is not None:
        resources.begin_supervisor(heritage.substitute)
        if is_kernel:
            leave_kernel(running_shell(), warn_program)
    is_captured = heritage.mode.fresh_workers
    has_own_streams = not is_captured and _has_own_streams()
    descriptors = open_descriptors() if forks_engines else set()
    program = Program(
        heritage.names, descriptors, has_own_streams, is_captured, resources, is_kernel
    )
    heritage.take_over()
    multiprocessing.set_start_method("fork", force=True)  # libraries ask what workers have
    importable.inherit(heritage.modules.sources, heritage.modules.all_settings)
    limit_loaded_libraries(thread_count, core_share)


def _has_own_streams() -> bool:
    try:
        return min(sys.stdout.fileno(), sys.stderr.fileno()) >= 0
    except AttributeError, OSError, ValueError:  # such as a StringIO
        return False


def begin_engine(alive_fd: int, *kept_fds: int) -> None:
    """Prepare an engine that its supervisor has just forked to work for a pool or a map.

    Descriptors of the supervisor are closed, except `kept_fds` and `alive_fd`, a pipe that
    breaks when the supervisor exits.
    """
    assert program is not None
    gc.freeze()  # so that no object of the supervisor closes its file again
    kept = {alive_fd, *kept_fds, *program.descriptors, *opened_at_fork}
    for fd in open_descriptors() - kept:
        os.close(fd)
    begin_worker(alive_fd)


def begin_worker(alive_fd: int) -> None:
    """Set up a new fork of the program as a worker, as `multiprocessing` does.

    For a map, the worker also stops sharing the program's open files and connections.
    `alive_fd` is a pipe that breaks when the parent process exits.
    """
    assert program is not None
    if program.resources is not None:
        program.resources.begin_worker(warn_program)
    internals.become_worker(alive_fd)


def name_worker(number: int) -> None:
    """Give this process a name and a number from 1 up, as `multiprocessing.Pool` does.

    Programs use them to choose a GPU, a scratch file or the row of a progress bar.
    """
    import multiprocessing  # only the workers of pools and maps need it

    multiprocessing.current_process().name = f"PoolWorker-{number}"
    internals.number_worker(number)


def finish_worker(*, is_of_map: bool = False) -> list[str]:
    """Run finalizers and wait for threads, as a worker of `multiprocessing` does at its end.

    With `is_of_map`, also do what the end of the program would do after a loop: run the
    `atexit` handlers of tasks, and finish the files that they have left open. Return the paths
    of those.
    """
    if (opened := resources()) is not None:
        opened.check_queues(warn_program)  # first, because executors are stopped through queues
    internals.stop_executors()  # or the finalizers would wait for joblib's idle processes
    internals.finalize_worker()
    internals.join_threads()
    if program is not None and is_of_map:
        run_exit_handlers(warn_program)
    elif program is not None:
        internals.run_exit_handlers()
    if is_of_map:
        return finish_files(None if opened is None else opened.files, warn_program)
    if opened is not None:
        opened.files.end_worker(warn_program)
    flush_fortran(only_stdout=True)
    return []
