"""The wave equation with MPI: each engine is a rank of an MPI program.

This is the same as `wave_sockets.py`, but the engines exchange their cells with MPI and not
over sockets. The client asks each engine for its rank, because engines join in any order.

You need MPI (``mpiexec``) and mpi4py: ``pip install ".[demo,mpi]"``.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import common
import numpy as np
import wave_solver
from wave_sockets import Names, Place, compare, distribute, new_parser

from parallelz import Client, DirectView

OPPOSITE = {"above": "below", "below": "above", "left": "right", "right": "left"}


def main(argv: Sequence[str] | None = None) -> None:
    """Run the example."""
    parser = new_parser(__doc__)
    parser.add_argument(
        "--mpiexec-args",
        default="--oversubscribe",
        help="more arguments for mpiexec, separated by spaces (default: %(default)s)",
    )
    args = parser.parse_args(argv)
    options = {"args": args.mpiexec_args.split()}
    compare(
        args,
        ranks_of_engines,
        begin,
        go_on,
        "wave_mpi.png",
        engines="mpi",
        launcher_options=options,
    )


@contextmanager
def ranks_of_engines(
    rc: Client, parts: Mapping[Place, wave_solver.Part]
) -> Iterator[DirectView]:
    """Give each engine its part of the grid and the ranks of all engines; return their view."""
    dv = rc[:]
    distribute(dv, parts)
    dv["ranks"] = dict(zip(parts, common.mpi_ranks(rc), strict=True))
    yield dv


# -- what the engines do ------------------------------------------------------------------


class MPIGhosts:
    """Exchanges ghost cells with MPI.

    Parameters
    ----------
    ranks
        The rank of the neighbour on each side.
    inner, outer
        For each side, the cells that the neighbour gets, and those that it gives.
    opposite
        The opposite of each side.
    """

    def __init__(
        self,
        ranks: dict[str, int],
        inner: dict[str, Any],
        outer: dict[str, Any],
        opposite: dict[str, str],
    ) -> None:
        self.ranks, self.inner, self.outer = ranks, inner, outer
        self.sides = list(ranks)
        self.opposite = opposite

    def exchange(self, u: np.ndarray) -> None:
        """Send to all sides and receive from all, at the same time."""
        from mpi4py import MPI

        world = MPI.COMM_WORLD
        received = {side: np.empty_like(u[self.outer[side]]) for side in self.sides}
        # The tag of a message is the side from which the receiver gets it.
        requests = [
            world.Irecv(received[side], self.ranks[side], self.sides_tag(side))
            for side in self.sides
        ]
        sent = [np.ascontiguousarray(u[self.inner[side]]) for side in self.sides]
        for side, cells in zip(self.sides, sent, strict=True):
            tag = self.sides_tag(self.opposite[side])
            requests.append(world.Isend(cells, self.ranks[side], tag))
        MPI.Request.Waitall(requests)
        for side, cells in received.items():
            u[self.outer[side]] = cells

    def sides_tag(self, side: str) -> int:
        """Return the number of a side."""
        return list(self.opposite).index(side)


def begin(ns: Names, row_count: int) -> None:
    """Make this engine's part of the wave."""
    row, column = ns.place
    places = {
        "above": (row - 1, column),
        "below": (row + 1, column),
        "left": (row, column - 1),
        "right": (row, column + 1),
    }
    ranks = {side: ns.ranks[place] for side, place in places.items() if place in ns.ranks}
    ghosts = MPIGhosts(ranks, ns.INNER, ns.OUTER, OPPOSITE)
    ns.wave = ns.Wave(row_count, ns.Part(*ns.part), ghosts)


def go_on(ns: Names, step_count: int) -> None:
    """Compute some steps."""
    ns.wave.run(step_count)


if __name__ == "__main__":
    common.run(main)
