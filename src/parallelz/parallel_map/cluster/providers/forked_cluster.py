"""Runs a map on a new local cluster whose processes are forks of the program."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from parallelz.options.map_mode import FRESH_LOOP_MODE
from parallelz.parallel_map.cluster.workers import Workers, serving
from parallelz.parallel_map.destination import Destination
from parallelz.parallel_map.fork_preparation import prepare_forks
from parallelz.pitfalls.linter import check_open_files
from parallelz.pool.forks import Forks
from parallelz.pool.own_cluster import OwnCluster
from parallelz.serialize.lazy_input.passive import are_in_memory
from parallelz.system.output.warn_user import warn_user
from parallelz.system.unsharing.connections import SHARED_WARNING
from parallelz.warning_categories import CorrectnessWarning


@contextmanager
def forked_workers(
    destination: Destination, own: OwnCluster, started: ExitStack
) -> Iterator[Workers]:
    """Start the cluster `own` as forks of the program, yield its engines, and then stop it.

    `started` holds the cluster's cleanup, which this takes over.
    """
    call = destination.call
    roots = [call.f, *call.sequences]
    copies = call.copy or not are_in_memory(call.sequences)
    mode = FRESH_LOOP_MODE._replace(copies=copies)
    forks = Forks(own.cluster, roots, mode=mode, context=call.context)
    own.after_stop(forks.heritage.close)
    assert forks.resources is not None
    files = forks.resources.files
    try:
        if forks.shares_by_guess:
            warn_user(SHARED_WARNING, CorrectnessWarning)
        check_open_files(destination.shared_state.walk, forks.resources)
        prepare_forks(call, forks.resources)
        own.start()
        with serving(own, started, forks.heritage) as workers:
            yield workers._replace(files=files)
    finally:
        forks.resources = None  # so that the program's files close when it drops them
        for text in files.warnings():
            warn_user(text, CorrectnessWarning)
    files.lost_writes.check()
