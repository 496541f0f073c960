"""Decides where a map runs: in its block, on forks, on the kept cluster, or on a new one."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import Any, NoReturn

from parallelz.client.views.balanced import LoadBalancedView
from parallelz.cluster.for_pools import runs_this_python_in_jobs
from parallelz.engine.isolation.seeding import inner_seed
from parallelz.options.map_mode import LOOP_MODE
from parallelz.options.values import integer_of
from parallelz.parallel_map.lost_forks import LostForks
from parallelz.parallel_map.map_call import (
    MapCall,
    default_cluster_options,
    default_options_text,
)
from parallelz.parallel_map.place_options import (
    is_local,
    names_a_place,
    warn_of_new_profile,
    without_negative_n,
)
from parallelz.parallel_map.places.block import Block, current_block, warn_of_unentered
from parallelz.parallel_map.places.forked_cluster import forked_workers
from parallelz.parallel_map.places.kept_cluster import keeper, kept_workers
from parallelz.parallel_map.places.new_cluster import new_workers
from parallelz.parallel_map.start_notice import start_notice
from parallelz.parallel_map.workers import Workers
from parallelz.pitfalls.linter import check_open_files
from parallelz.pool.forks import may_fork
from parallelz.pool.own_cluster import OwnCluster
from parallelz.protocol.messages import SEED_TAG
from parallelz.settings import MAP_OPTIONS_VARIABLE
from parallelz.system.machine.cores import cores
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import ClusterWarning

HOST_RETRIES = 3  # for the items of a cached map, which its next run would repeat anyway


class CacheMiss(Exception):
    """A map on `Placement.no_workers` has something to compute."""


class Placement:
    """Where one map runs, given the number of its items; None: that is not known."""

    def __init__(self, call: MapCall, count: int | None) -> None:
        self._count = count or sys.maxsize
        self.lost_forks = LostForks()
        self._block = current_block() if call.cluster_options is None else None
        self._call = _with_inner_seed(call, self._block)
        self._options = options = without_negative_n(call.cluster_options or {})
        n = call.n or options.get("n")
        if call.cluster_options is None and self._block is None:
            options.update(default_cluster_options())
            n = options.get("n", n)  # the user of a script knows where it runs
        if self._block is None:
            _warn_of_unused_place(call.cluster_options)
            warn_of_new_profile(options)
        self._is_local = self._block is None and is_local(options)
        self._n = integer_of(n) or -1
        if self._is_local and self._n < 0:
            self._n = max(cores() + 1 + self._n, 1)
        if self._n > 0 and (n is None or integer_of(n) is not None):
            options["n"] = min(self._n, self._count)

    @contextmanager
    def workers(self) -> Iterator[Workers]:
        """Yield the workers, whose view has the options of the map."""
        began_s = time.monotonic()
        with self.lost_forks, ExitStack() as started, self._start(started) as workers:
            ready_s = time.monotonic()
            yield workers._replace(view=self._with_options(workers.view))
            work_s = time.monotonic() - ready_s
        if self._block is None:
            start_notice.note_map(time.monotonic() - began_s, work_s)

    def may_spare_jobs(self) -> bool:
        """Return whether to try the cache with `no_workers` first."""
        if self._block or self._is_local or not self._call.flags.get("cache"):
            return False
        with OwnCluster(self._options) as own:
            return runs_this_python_in_jobs(own.cluster)

    @contextmanager
    def no_workers(self) -> Iterator[Workers]:
        """Yield a view that finds cached results, and raises `CacheMiss` for any other."""
        with OwnCluster({}) as own:
            own.start(has_engines=False)
            with own.connected() as client:
                client.connection.definitions.versions.expects_others = lambda: False
                yield Workers(self._with_options(_CacheOnlyView(client, None)))

    def _with_options(self, view: LoadBalancedView) -> LoadBalancedView:
        view = view.with_flags(**self._call.given_flags)
        mode = LOOP_MODE._replace(
            copies=bool(self._call.copy), fresh_workers=view._mode.fresh_workers
        )
        forbids_retries = vars(view).get("retries") == 0  # the default is not in `vars`
        if view._cache is not None and not (self._is_local or forbids_retries):
            mode = mode._replace(host_retries=HOST_RETRIES)
        return view._with_mode(mode)

    def _start(self, started: ExitStack) -> AbstractContextManager[Workers]:
        if self._block is not None:
            check_open_files(self._call.f, None)
            # The program cannot undo what tasks did: its ``memo.clear()`` changes nothing here.
            self._block.workers.connection.definitions.reset_written()
            return nullcontext(self._limited(self._block))
        own = started.enter_context(OwnCluster(self._options))
        if may_fork(
            own.cluster, self._call.context, is_expected=False, blame=self.lost_forks.blame
        ):
            return forked_workers(self._call, own, started)
        check_open_files(self._call.f, None)
        if self._is_local and keeper.wants(self._options):
            started.close()
            return kept_workers(self._options, self._n)
        return new_workers(own, started, self._options, self._count)

    def _limited(self, block: Block) -> Workers:
        view = block.workers.view
        n = self._n if self._n > 0 else max(len(view) + 1 + self._n, 1)
        if self._n == -1 or n >= min(block.size_max, self._count, view.max_running or n + 1):
            return block.workers
        return block.workers._replace(view=view.with_flags(max_running=n))


class _CacheOnlyView(LoadBalancedView):
    def _submitter(self) -> Callable[..., NoReturn]:
        def submit(*_: object) -> NoReturn:
            raise CacheMiss

        return submit


def _warn_of_unused_place(cluster_options: Mapping[str, Any] | None) -> None:
    """Warn if a map leaves the user's cluster by accident, and so may take a login node."""
    if cluster_options is not None and names_a_place(cluster_options):
        return
    warn_of_unentered()
    if cluster_options is not None and (current_block() or default_options_text()):
        place = "the `using` block" if current_block() else MAP_OPTIONS_VARIABLE
        warn_user(
            f"this map starts its own workers on this computer, because its cluster_options"
            f" replace {place}. Give the options there instead. If you want this computer, add"
            ' "engines": "local"',
            ClusterWarning,
        )


def _with_inner_seed(call: MapCall, block: Block | None) -> MapCall:
    """Give a map inside a seeded task a seed, unless the user has chosen or recorded one."""
    flags = call.given_flags
    has_seed = "seed" in flags or SEED_TAG in flags.get("tags", ())
    if has_seed or (block is not None and block.workers.view.seed is not None):
        return call
    return call._replace(flags={**call.flags, "seed": inner_seed()})
