"""Submits what the cache lacks of a map whose items have their own needs."""

from __future__ import annotations

from collections.abc import Sequence

from parallelz.client.cache.calls import AnyView, CachedCalls, _Miss
from parallelz.client.results.task_group import TaskRef
from parallelz.client.wire.outgoing.definitions import UserFunction


class CachedNeeds(CachedCalls):
    """`view` is a `NeedsView`, whose module imports this one."""

    def __init__(self, view: AnyView, function: UserFunction, kind: int) -> None:
        super().__init__(view, function, kind)
        self._needs_view = view
        self._group_max = 1  # the tasks of a group share their options

    def _submit_missing(self, missing: Sequence[_Miss]) -> list[TaskRef]:
        view = self._needs_view
        if view._is_lazy:
            (miss,) = missing
            view._before_submit(self._first_item + miss.item, [miss.call[1]])
            return super()._submit_missing(missing)
        by_item = {each.item: each for each in missing}
        order = view._line_up(by_item)
        submitted = super()._submit_missing([by_item[item] for item in order])
        places = dict(zip(order, submitted, strict=True))
        return [places[item] for item in by_item]
