"""Graphs of tasks that depend on each other, and their order.

A graph is a networkx ``DiGraph`` whose edges lead from a predecessor to its successor, or a
dict with the predecessors of each node. Nothing here is recursive, so graphs can be very deep.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from graphlib import CycleError, TopologicalSorter
from typing import NamedTuple, Protocol, TypeVar

CYCLE_LENGTH_SHOWN = 10

N = TypeVar("N", bound=Hashable)


class DirectedGraph(Protocol[N]):
    """What a graph of dependent tasks must offer; a networkx ``DiGraph`` qualifies."""

    def __iter__(self) -> Iterator[N]:
        """Iterate over the nodes."""

    def predecessors(self, n: N, /) -> Iterable[N]:
        """Return the nodes with an edge to `n`."""


Graph = DirectedGraph[N] | Mapping[N, Iterable[N]]


def predecessors_of(graph: Graph[N]) -> dict[N, list[N]]:
    """Return the predecessors of each node; a node that is not a key of the dict has none."""
    if isinstance(graph, Mapping):
        predecessors = {node: list(earlier) for node, earlier in graph.items()}
        for earlier in list(predecessors.values()):
            for node in earlier:
                predecessors.setdefault(node, [])
        return predecessors
    return {node: list(graph.predecessors(node)) for node in graph}


def order_of(predecessors: Mapping[N, Sequence[N]]) -> list[N]:
    """Return the nodes, each after its predecessors; a CycleError names a cycle's nodes."""
    try:
        return list(TopologicalSorter(predecessors).static_order())
    except CycleError as error:
        cycle = [repr(node) for node in error.args[1]]
        if len(cycle) > CYCLE_LENGTH_SHOWN:
            left_out = f"({len(cycle) - CYCLE_LENGTH_SHOWN} more)"
            cycle[CYCLE_LENGTH_SHOWN - 1 : -1] = [left_out]
        raise CycleError(f"the graph has a cycle: {' -> '.join(cycle)}") from None


# -- when and where the tasks of a graph ran -------------------------------------------


class HasMetadata(Protocol):
    """A task's result whose `metadata` says when it ran, such as an `AsyncResult`."""

    @property
    def metadata(self) -> object:
        """A mapping, with ``started`` and ``completed`` as datetimes after the run."""


class NodeRun(NamedTuple):
    """When and where the task of a node ran."""

    started: datetime
    completed: datetime
    engine_id: int


def runs_of(graph: Graph[N], results: Mapping[N, HasMetadata]) -> dict[N, NodeRun]:
    """Return when and on which engine each node's task ran, for the completed ones."""
    runs = {}
    for node in predecessors_of(graph):
        metadata = results[node].metadata if node in results else None
        if not isinstance(metadata, Mapping):
            continue
        match metadata.get("started"), metadata.get("completed"), metadata.get("engine_id"):
            case datetime() as started, datetime() as completed, int(engine_id):
                runs[node] = NodeRun(started, completed, engine_id)
            case _:
                pass
    return runs
