"""Tells quickly that the user's modules are as they were a moment ago.

Comparing networkx, run from its sources, with its snapshots takes 45 ms, because thousands of
closures and objects are read one by one. That is too slow for each map of a loop.
"""

from __future__ import annotations

import gc
from _thread import _local as local
from collections.abc import Collection
from itertools import chain
from operator import is_

from parallelz.system.imports import places
from parallelz.system.imports.snapshots import Change, Node, Readings, Snapshot


class Baseline:
    """All references that the nodes of some snapshots hold now, which C code can compare."""

    def __init__(self, compared: Collection[Snapshot]) -> None:
        self._snapshots = [*compared]
        self._objects: list[object] = []
        self._tables: list[Collection[object]] = []
        self._others: list[Node] = []
        for node in chain.from_iterable(k.holders + k.functions for k in compared):
            value = node.value
            # A reference would keep dropped data alive; and each thread has its own `local`.
            if node.look_up or node.has_loose_parts or issubclass(type(value), local):
                self._others.append(node)
                continue
            self._objects.append(value)
            if issubclass(type(value), dict):  # the collector skips keys that are strings
                self._tables.append(places.base_of(value).keys(value))
            attributes = places.instance_dict_of(value)
            if attributes is not value and (attributes or type(value).__dictoffset__):
                self._tables += attributes, attributes.values()
        self._lengths = [*map(len, self._tables)]
        self._references = self._read()

    def _read(self) -> list[object]:
        references = gc.get_referents(*self._objects)
        references += chain.from_iterable(filter(None, self._tables))
        return references

    def changes_since(self, compared: Collection[Snapshot]) -> list[Change] | None:
        """Return the changes of the nodes that it leaves out; None if anything else differs.

        As in a quick search, large data is not read.
        """
        if [*compared] != self._snapshots or [*map(len, self._tables)] != self._lengths:
            return None
        now = self._read()
        if len(now) != len(self._references) or not all(map(is_, now, self._references)):
            return None
        readings: Readings = {}
        if any(node.is_altered(readings) for each in compared for node in each.small):
            return None
        return [change for node in self._others for change in node.changes()]
