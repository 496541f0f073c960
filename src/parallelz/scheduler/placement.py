"""Chooses the engine for the next task: one class per scheme.

A scheme keeps the engines that have room and chooses one of them. That takes microseconds, even
with 10,000 engines. An engine's *rank* says how much room it has: 0 means idle, a higher
rank less room, and -1 no room.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from bisect import bisect_left, insort
from collections.abc import Callable
from typing import Protocol

from parallelz.ids import EngineId
from parallelz.options.scheduler import to_built_in_scheme

Draw = Callable[[int], int]
"""Returns a number below its argument: ``random.randrange``, or a reproducible substitute."""

TRIES_MAX = 8


class Candidate(Protocol):
    """The attributes of an engine by which a load-balancing scheme may choose it for a task.

    A scheme, also one that a user writes, sees an engine only through this protocol.
    """

    id: EngineId
    rank: int  # how much room it has
    load_s: float  # the expected duration of all tasks placed there
    placed_number: int  # grows with each placement anywhere; the smallest was used longest ago


class Room(ABC):
    """Chooses among the engines that can take another task from one queue.

    Parameters
    ----------
    draw
        The source of random numbers, for schemes that need one.

    Attributes
    ----------
    has_dependencies
        Whether tasks may depend on others.
    """

    has_dependencies = True

    def __init__(self, draw: Draw) -> None:
        self._draw = draw

    @abstractmethod
    def move(self, engine: Candidate, old: int, new: int) -> None:
        """Note that an engine's rank has changed from `old` to `new`.

        `engine.rank` is already `new`.
        """

    @abstractmethod
    def choose(self, rank_max: int, avoid: EngineId | None = None) -> Candidate | None:
        """Return an engine for a task without changing anything; None if no engine has room.

        Parameters
        ----------
        rank_max
            0: only an idle engine will do, because the task's duration is unknown.
        avoid
            An engine that must not be chosen.
        """


class LeastLoad(Room):
    """The default load-balancing scheme: the next task goes to the least loaded engine.

    Among equals, it chooses the one that has waited longest. Engines are grouped by load, so a
    choice stays fast with thousands of them.
    """

    def __init__(self, draw: Draw) -> None:
        super().__init__(draw)
        self._by_rank: list[dict[EngineId, Candidate]] = [{}]
        self._lowest = 0  # all lower ranks are empty

    def move(self, engine: Candidate, old: int, new: int) -> None:
        if old >= 0:
            del self._by_rank[old][engine.id]
        if new >= 0:
            while len(self._by_rank) <= new:
                self._by_rank.append({})
            self._by_rank[new][engine.id] = engine
            self._lowest = min(self._lowest, new)

    def choose(self, rank_max: int, avoid: EngineId | None = None) -> Candidate | None:
        by_rank, lowest = self._by_rank, self._lowest
        while lowest < len(by_rank) and not by_rank[lowest]:
            lowest += 1
        self._lowest = lowest
        while lowest < len(by_rank) and lowest <= rank_max:
            for engine in by_rank[lowest].values():
                if engine.id != avoid:
                    return engine
            lowest += 1
        return None


_Entry = tuple[int, EngineId, Candidate]  # begins with `Candidate.placed_number`


class _Listing(Room):
    """The base of the load-balancing schemes that pick an engine by its position in a list.

    The list has the engines that can take another task, the least recently used first.
    """

    def __init__(self, draw: Draw) -> None:
        super().__init__(draw)
        self._entries: dict[EngineId, _Entry] = {}
        self._all: list[_Entry] = []
        self._idle: list[_Entry] = []

    def move(self, engine: Candidate, old: int, new: int) -> None:
        if old >= 0:
            entry = self._entries.pop(engine.id)
            for listed in (self._all,) if old else (self._all, self._idle):
                del listed[bisect_left(listed, entry)]
        if new >= 0:
            entry = self._entries[engine.id] = (engine.placed_number, engine.id, engine)
            for listed in (self._all,) if new else (self._all, self._idle):
                insort(listed, entry)

    def choose(self, rank_max: int, avoid: EngineId | None = None) -> Candidate | None:
        listed = self._all if rank_max else self._idle
        if not listed:
            return None
        place = self._draw(len(listed))
        found = (listed[place][2], listed[(place + 1) % len(listed)][2])
        return next((engine for engine in found if engine.id != avoid), None)


class Lru(_Listing):
    """The load-balancing scheme "lru": a task goes to the least recently used engine.

    So the engines that have room take turns, as in round robin, however loaded they are.
    """

    def __init__(self, draw: Draw) -> None:
        super().__init__(lambda count: 0)  # always the first in the list


class PlainRandom(_Listing):
    """The load-balancing scheme "plainrandom": a task goes to a random engine with room.

    All such engines are equally likely, whatever their load.
    """


class TwoBin(PlainRandom):
    """Draws two engines at random and chooses the one with less load.

    Nearly as good as knowing all loads (M. Mitzenmacher, The power of two choices, 2001).
    """

    def choose(self, rank_max: int, avoid: EngineId | None = None) -> Candidate | None:
        one = super().choose(rank_max, avoid)
        other = super().choose(rank_max, avoid)
        if one is None or other is None:
            return one
        return min(one, other, key=lambda engine: (engine.rank, engine.load_s))


class Weighted(PlainRandom):
    """The load-balancing scheme "weighted": a random choice that favours less busy engines.

    An engine's chance to get the next task is proportional to 1 / (1 + rank).
    """

    def choose(self, rank_max: int, avoid: EngineId | None = None) -> Candidate | None:
        best: Candidate | None = None
        for _ in range(TRIES_MAX):
            drawn = super().choose(rank_max, avoid)
            if drawn is None or self._draw(1 + drawn.rank) == 0:
                return drawn
            if best is None or drawn.rank < best.rank:
                best = drawn
        return best


class Pure(PlainRandom):
    """The load-balancing scheme "pure", the simplest: random engines, and no dependencies.

    Each task goes to a random engine with room. A task that is submitted with `after` or
    `follow` fails with an error.
    """

    has_dependencies = False


SCHEMES: dict[str, type[Room]] = {
    "leastload": LeastLoad,
    "lru": Lru,
    "plainrandom": PlainRandom,
    "twobin": TwoBin,
    "weighted": Weighted,
    "pure": Pure,
}


def scheme_named(name: str) -> type[Room]:
    return SCHEMES[to_built_in_scheme(name)]
