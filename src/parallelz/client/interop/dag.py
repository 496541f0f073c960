"""Graphs of tasks: submit them, check their order, and draw their run.

A graph is a networkx ``DiGraph`` whose edges lead from a predecessor to its successor, or a
dict with the predecessors of each node, such as ``{"cake": ["dough", "oven"], "dough": []}``.
The checks and drawings only use the ``metadata`` of the results. So they also work for tasks
that you submitted one by one. networkx is optional, and matplotlib is only needed for drawing.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable, Mapping
from typing import Any

from parallelz.client.results.async_result import AsyncResult
from parallelz.client.views.balanced import LoadBalancedView
from parallelz.client.views.graphs import Graph, HasMetadata, predecessors_of, runs_of


def submit_graph[N: Hashable](
    view: LoadBalancedView, graph: Graph[N], jobs: Mapping[N, Callable[[], object]]
) -> dict[N, AsyncResult]:
    """Submit one task per node of `graph`, to start when its predecessors have succeeded.

    `jobs` has a function without arguments for each node. Return the AsyncResult of each node.
    This is the same as `LoadBalancedView.submit_graph`.
    """
    return view.submit_graph(graph, jobs)


def validate_graph[N: Hashable](graph: Graph[N], results: Mapping[N, HasMetadata]) -> None:
    """Check that each task started after its predecessors had completed.

    Parameters
    ----------
    results
        The results from `submit_graph`, which must have ended. With several hosts, the check is
        as exact as their clocks agree.

    Raises
    ------
    ValueError
        If a node has not run, or started too early. The message names the first such node.
    """
    runs = runs_of(graph, results)
    for node, earlier in predecessors_of(graph).items():
        for each in (node, *earlier):
            if each not in runs:
                raise ValueError(f"node {each!r} has not run")
        for each in earlier:
            early_s = (runs[each].completed - runs[node].started).total_seconds()
            if early_s > 0:
                raise ValueError(
                    f"node {node!r} started {early_s:.6f} s before"
                    f" its predecessor {each!r} had completed"
                )


def plot_dag[N: Hashable](
    graph: Graph[N],
    results: Mapping[N, HasMetadata],
    path: str | os.PathLike[str] | None = None,
) -> Any:  # noqa: ANN401 - a Figure, but matplotlib is optional
    """Draw the start (x), the duration (y) and the engine of each task.

    Edges lead from predecessors to successors. In a correct run, all of them point to the
    right, and wrong ones are red. Nodes that have not run are omitted.

    Parameters
    ----------
    path
        Save the picture to this file, whose suffix determines the format. None: do not save it.

    Returns
    -------
    matplotlib.figure.Figure
        The figure does not belong to pyplot, so it needs no display and need not be closed.
    """
    from parallelz.client.interop.dag_plot import draw

    figure = draw(predecessors_of(graph), runs_of(graph, results))
    if path is not None:
        figure.savefig(path)
    return figure
