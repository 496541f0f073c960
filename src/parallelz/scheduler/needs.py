"""What a task requires of an engine. Tasks with equal needs wait in the same queue."""

from __future__ import annotations

from typing import NamedTuple

from parallelz.ids import EngineId
from parallelz.protocol.messages import EngineInfo, Offer
from parallelz.safe_strings import printable
from parallelz.scheduler.batch import Batch


class Needs(NamedTuple):
    """What a task requires of an engine, such as labels, resources or a particular host."""

    engine_ids: tuple[EngineId, ...] | None = None
    labels: tuple[str, ...] = ()
    resources: tuple[tuple[str, float], ...] = ()
    refused: tuple[EngineId, ...] = ()
    site: str = ""  # where its large inputs are
    function: str = (
        ""  # if some engines may be set aside or throttled for it; see `health.key_of`
    )
    # These do not decide which engines belong to a lane. The `Planner` meets them.
    core_count: int = 0
    memory_bits: int = 0  # tasks that need similar amounts share a lane
    group: str = ""  # of tasks with `max_running`, as messages name it
    is_retry: bool = False
    is_timed: bool = False  # it has a time limit, and some jobs end
    is_throttled: bool = False  # memory has run out for its function
    is_alone: bool = False  # see `Batch.runs_alone`

    @property
    def is_planned(self) -> bool:
        """Whether such tasks need the `Planner`, and cannot take just any engine with room.

        Examples are retries, and tasks that reserve cores or memory.
        """
        reserves = self.core_count or self.memory_bits or self.group or self.is_alone
        return bool(reserves or self.is_retry or self.is_timed or self.is_throttled)

    @property
    def of_engines(self) -> Needs:
        """These needs without the task's cores, memory and `max_running` group.

        Tasks for which this is equal compete for the same engines.
        """
        return self._replace(core_count=0, memory_bits=0, group="")

    def __str__(self) -> str:
        parts: list[str] = []
        if self.engine_ids is not None:
            parts.append(f"is among {list(self.engine_ids)}")
        if self.labels:
            parts.append(f"has the label{'s' * (len(self.labels) > 1)} {_listed(self.labels)}")
        parts += [f"has {amount:g} {printable(name)}" for name, amount in self.resources]
        if self.refused:
            parts.append(f"is none of {list(self.refused)}, which refused it")
        if self.site:
            parts.append("is on the host that has its inputs")
        if self.core_count:
            parts.append(f"has {self.core_count} free core{'s' * (self.core_count > 1)}")
        if self.memory_bits or self.is_throttled or self.is_alone:
            parts.append("has enough free memory")
        if self.group:
            parts.append(f"may run another task {self.group}")
        if self.is_retry:
            parts.append("has not failed it")
        if self.is_timed:
            parts.append("has time for it")
        return " and ".join(parts) or "is there"

    def is_offered_by(self, engine: EngineInfo | Offer) -> bool:
        """Return whether an engine has all required labels, and enough of each resource.

        `engine` may also be an `Offer`, which describes an engine that is lost or expected, to
        tell whether tasks should wait for it. The other needs are not checked.
        """
        return set(self.labels) <= set(engine.labels) and all(
            engine.resources.get(name, 0.0) >= amount for name, amount in self.resources
        )


ANY = Needs()


def needs_of(batch: Batch) -> Needs:
    """Return which engines may run a batch: by id, labels, resources, refusals and host.

    The cores and memory that its tasks reserve are not included.
    """
    options = batch.options
    labels = () if options is None else tuple(sorted(options.labels))
    resources = () if options is None else tuple(sorted(options.resources.items()))
    return Needs(batch.engine_ids, labels, resources, tuple(sorted(batch.refused)), batch.home)


def _listed(words: tuple[str, ...]) -> str:
    return " and ".join(map(repr, words))
