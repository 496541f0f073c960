"""Tells quickly that the user's modules are as they were a moment ago.

Comparing networkx, run from its sources, with its snapshots takes 45 ms, because thousands of
closures and objects are read one by one. That is too slow for each map of a loop.
"""

from __future__ import annotations

import gc
from collections.abc import Collection
from itertools import chain
from operator import is_
from threading import local

from parallelz.system.imports import places
from parallelz.system.imports.snapshots import Change, Node, Readings, Snapshot


class Baseline:
    """A quick test of whether the user's modules have changed since this object was created.

    It keeps a flat list of all references that the objects of the modules hold, because
    comparing two such lists runs in C.
    """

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
        """Return None if the user's modules have changed since this baseline was taken.

        Otherwise, return a list of changes, which is usually empty.

        The baseline does not cover some objects, such as thread-local ones and those that hold
        large data. These are compared with their snapshots, and their changes are returned.
        Large data itself is not read.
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
