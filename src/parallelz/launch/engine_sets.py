"""The sets of engines of one cluster: how many engines each gets, their start and stop."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping
from itertools import count
from pathlib import Path
from typing import Any

import msgspec

from parallelz.engine.options import EngineOptions, check_engine_count
from parallelz.errors import ClusterError
from parallelz.launch.cluster_file import ChangingFacts, ClusterFacts, LaunchedFacts
from parallelz.launch.launcher import EngineSet, LaunchContext, engine_launcher
from parallelz.launch.local.engines import LocalEngines
from parallelz.system.machine.cores import usable_core_count
from parallelz.system.machine.gpus import usable_gpus
from parallelz.transport.security import read_connection_file


class EngineSets:
    """Starts and stops sets of engines, and notes them in the cluster file.

    Several threads may use it, such as that of `Autoscaler`.
    """

    def __init__(self, changing_facts: ChangingFacts) -> None:
        self._sets: dict[str, EngineSet] = {}
        self._own: dict[str, EngineSet] = {}  # the latest with each id that was started here
        self._outdated: dict[str, LaunchedFacts] = {}  # facts before the last resubmission
        self._changing_facts = changing_facts

    def by_id(self) -> dict[str, EngineSet]:
        """Return the cluster's sets of engines that have not been stopped, by set id.

        Sets that have ended by themselves are included. The dict is a copy, so the caller can
        iterate over it while another thread starts or stops a set.
        """
        return dict(self._sets)

    def chosen(self, set_id: str | None) -> dict[str, EngineSet]:
        """Return the set of engines with this id, or all sets for None, as a dict by id."""
        if set_id is None:
            return self.by_id()
        if set_id not in self._sets:
            known = ", ".join(self._sets) or "none"
            raise ClusterError(f"there is no engine set {set_id!r}; there is: {known}")
        return {set_id: self._sets[set_id]}

    def attach(self, facts: ClusterFacts, place: LaunchContext) -> None:
        """Add the sets of engines that other processes have started, from the cluster file.

        A set that was restarted elsewhere replaces the known one.
        """
        for set_id, launched in facts.engine_sets.items():
            known = self._sets.get(set_id)
            # Another process has restarted it.
            if known is None or launched not in (known.to_facts(), self._outdated.get(set_id)):
                launcher = engine_launcher(launched.launcher)
                self._sets[set_id] = launcher.from_facts(launched, place, set_id=set_id)

    def adopt(self) -> None:
        """Make this process responsible for all sets, because their starter is gone.

        From then on, this process submits replacements for their batch jobs when these end.
        """
        self._own = self.by_id()
        for engines in self._own.values():
            engines.adopt()

    def launch(
        self,
        place: LaunchContext,
        engine_count: int,
        set_id: str | None,
        options: EngineOptions,
        *,
        launcher: str,
        launcher_options: Mapping[str, Any],
    ) -> str:
        """Start engines without waiting until they are ready; return the id of their set."""
        check_request(place, engine_count, options, launcher, launcher_options)
        needs_network = engine_launcher(launcher).needs_network(launcher_options)
        file = place.connection_file("engine")
        if needs_network and not read_connection_file(file, "engine").tcp_urls:
            raise ClusterError(
                f"engines of the launcher {launcher} run on other hosts, but the controller"
                " accepts connections from its own host only: start the cluster with --ip='*'"
                " (controller_ip='*')"
            )
        with self._changing_facts() as facts:
            if facts.is_stopping:
                raise ClusterError("cannot start engines, because the cluster is being stopped")
            taken = facts.engine_sets.keys() | self._sets
            set_id = set_id or next(str(n) for n in count(1) if str(n) not in taken)
            existing = self._sets.get(set_id)
            if existing is not None and existing.state == "running":
                raise ClusterError(f"engine set {set_id!r} runs already")
            engines = engine_launcher(launcher)(
                place,
                engine_count,
                set_id=set_id,
                options=options,
                launcher_options=launcher_options,
            )
            self._sets[set_id] = engines  # first, so that an interrupt leaves nothing behind
            self._own[set_id] = engines
            if isinstance(engines, LocalEngines):
                engines.keep_alive(self._changing_facts)
            try:
                engines.start()
            except BaseException:
                if engines.state == "before":  # others would wait for engines that never come
                    self._sets.pop(set_id, None)
                raise
            facts.engine_sets[set_id] = engines.to_facts()
        return set_id

    def launch_again(self, place: LaunchContext, stopped: Mapping[str, EngineSet]) -> None:
        """Start new sets of engines with the ids, sizes and options of the `stopped` ones.

        It does not wait until they are ready.
        """
        for set_id, engines in stopped.items():
            self.launch(
                place,
                engines.n,
                set_id,
                engines.options,
                launcher=engines.name,
                launcher_options=engines.launcher_options,
            )

    def stop(self, set_id: str | None) -> dict[str, ClusterError]:
        """Stop one set or all sets; return the errors of those that cannot be stopped."""
        chosen = self.chosen(set_id)
        errors: dict[str, ClusterError] = {}
        for each_id, engines in chosen.items():
            try:
                engines.terminate()
            except ClusterError as error:
                errors[each_id] = error
        for each_id, engines in chosen.items():
            if each_id not in errors:
                try:
                    engines.stop(engines.options.stop_grace_s)
                    self._sets.pop(each_id, None)  # another thread may have stopped it, too
                    self._own.pop(each_id, None)
                except ClusterError as error:
                    errors[each_id] = error
        with (
            # The cluster was stopped, or the disk is full; others will see that these engines
            # have ended.
            contextlib.suppress(ClusterError, OSError),
            self._changing_facts() as facts,
        ):
            for each_id, engines in chosen.items():
                is_same = facts.engine_sets.get(each_id) == engines.to_facts()
                if is_same and each_id not in errors:
                    del facts.engine_sets[each_id]
        return errors

    # -- jobs that end -----------------------------------------------------------------------

    @property
    def has_running(self) -> bool:
        """Whether any set of engines has not ended, even if its jobs are still queued."""
        return any(engines.state != "after" for engines in self.by_id().values())

    @property
    def has_losses(self) -> bool:
        """Whether a set, or a job that can be replaced, has ended without being stopped."""
        return bool(self.lost() or self.replaceable())

    @property
    def are_all_own(self) -> bool:
        """Whether this process has started or adopted all known sets of engines.

        If not, the environment of some engines is unknown here, and others may replace them.
        """
        return self.by_id().items() <= dict(self._own).items()

    def ended_of_others(self) -> list[EngineSet]:
        """Return the sets of engines that other processes have started and that have ended.

        This process's engines replace them, for example after MPI ranks have aborted. Return an
        empty list if it has started no engines itself.
        """
        own = [*dict(self._own).values()]
        ended = (each for each in self.by_id().values() if each.state == "after")
        return [each for each in ended if each not in own] if own else []

    def replaceable(self) -> dict[str, EngineSet]:
        """Return the sets with ended batch jobs that may be submitted again, by id."""
        return {
            set_id: engines for set_id, engines in self.by_id().items() if engines.may_resubmit
        }

    def lost(self) -> dict[str, EngineSet]:
        """Return the sets that have ended unasked and will not be replaced, by id."""
        return {
            set_id: engines
            for set_id, engines in self.by_id().items()
            if engines.state == "after" and not engines.is_stopping and not engines.may_resubmit
        }

    def resubmit(self, set_id: str, finished_count: int, *, is_last_chance: bool) -> bool:
        """Replace the ended batch jobs of a set, and record the new jobs in the cluster file.

        Return False if the batch system has refused one. `EngineSet.resubmit` describes the
        parameters.
        """
        with self._changing_facts() as facts:
            engines = self._sets.get(set_id)
            if facts.is_stopping or engines is None:
                return True
            if facts.engine_sets.get(set_id) not in (
                engines.to_facts(),
                self._outdated.get(set_id, engines.to_facts()),  # the disk was full
            ):
                self._sets.pop(set_id, None)  # another process has stopped or restarted it
                return True
            # Another thread may have just read these facts, and must not treat them as new.
            self._outdated[set_id] = facts.engine_sets[set_id]
            is_accepted = engines.resubmit(finished_count, is_last_chance=is_last_chance)
            facts.engine_sets[set_id] = engines.to_facts()
        return is_accepted

    def refresh(self, place: LaunchContext) -> bool:
        """Update the sets of engines from the cluster file; return whether they have changed.

        Other processes may have started or stopped some.
        """
        with self._changing_facts() as facts:
            before = self.by_id()
            for set_id in before.keys() - facts.engine_sets.keys():
                self._sets.pop(set_id, None)
            self.attach(facts, place)
            return self.by_id() != before

    # -- what to expect ----------------------------------------------------------------------

    def may_get_engines(self, present_count: int = 0) -> bool:
        """Return whether more engines may join, besides the `present_count` that have joined.

        That is so if the running sets have more engines in all, or if a batch job that has
        ended may be replaced. Such a job counts only if no engine is present, or if its engines
        have labels or resources. If this is False and there are no engines, waiting tasks
        cannot run until a new set is started.
        """
        if any(not present_count or is_special(each) for each in self.replaceable().values()):
            return True
        running = (engines for engines in self.by_id().values() if engines.state != "after")
        return sum(engines.n for engines in running) > present_count

    def why_no_engines(self) -> str:
        """Return how each set of engines has ended, or "" if one is still running.

        The text includes the ends of their logs.
        """
        if self.has_running:
            return ""
        return "\n".join(engines.explain_end() for engines in self.by_id().values())

    def why_waiting(self) -> str:
        """Return why engines have not started yet, such as why their jobs are queued, or ""."""
        waiting = [engines.why_waiting() for engines in self.by_id().values()]
        return "\n".join(filter(None, waiting))

    def why_silent(self) -> str:
        """Return why engines that have started might be failing to join, or ""."""
        silent = [engines.why_silent() for engines in self.by_id().values()]
        return "\n".join(filter(None, silent))

    def check_shortfall(self) -> None:
        """Raise ClusterError if some engines of a set will never join, although others run."""
        for set_id, engines in self.by_id().items():
            if shortfall := engines.shortfall():
                raise ClusterError(f"some engines of set {set_id} will not come: {shortfall}")


def default_count(
    launcher: str, launcher_options: Mapping[str, Any], options: EngineOptions
) -> int:
    """Return how many engines to start if the user has given no number."""
    if launcher in ("local", "srun") and options.gpus_per_engine:
        from parallelz.launch import srun  # slow, and rarely needed

        node_count = len(srun.remaining_cores(os.environ)) if launcher == "srun" else 1
        gpus = srun.allocated_gpus(os.environ) if launcher == "srun" else []
        gpus = gpus or [len(usable_gpus().devices)] * node_count
        return max(sum(n * options.engines_per_gpu // options.gpu_count(1) for n in gpus), 1)
    return engine_launcher(launcher).default_count(launcher_options)


def with_room_for(
    count_max: int | None, launcher: str, options: EngineOptions
) -> EngineOptions:
    """Return engine options for a cluster that may grow to `count_max` engines.

    Each local engine then gets only its share of the cores, so that later ones have some.
    """
    if count_max is None:
        return options
    options = msgspec.structs.replace(options, engine_count_max=count_max)
    if launcher != LocalEngines.name:
        return options
    return msgspec.structs.replace(options, core_share=max(usable_core_count() // count_max, 1))


def check_request(
    place: LaunchContext,
    engine_count: int,
    options: EngineOptions,
    launcher: str,
    launcher_options: Mapping[str, Any],
) -> None:
    """Raise ClusterError if a set of `engine_count` engines with these options cannot start.

    The resources of other hosts are not checked, because only the processes there can see them.

    This starts nothing.
    """
    # A launcher checks its options when it is created, and does nothing else yet.
    engine_launcher(launcher)(
        place, engine_count, set_id="1", options=options, launcher_options=launcher_options
    )
    if launcher == LocalEngines.name:
        check_engine_count(engine_count)
        if options.gpus_per_engine:
            from parallelz.engine.slots import Slots  # most clusters do without

            directory = Path(place.socket_dir) if place.socket_dir else None
            with contextlib.closing(Slots(directory, only_looks=True)) as slots:
                slots.take(engine_count, options)


def is_special(engines: EngineSet) -> bool:
    """Return whether a set's engines have labels or resources, which tasks may require."""
    return bool(engines.options.labels or engines.options.offered_resources)
