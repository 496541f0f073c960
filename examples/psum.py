"""A sum over all engines with MPI: each engine gets a part of the numbers and adds them up.

``dv.run`` runs the file `psum_ranks.py` on all engines, which defines the function `psum`
there. ``dv.scatter`` gives each engine its part, and ``dv.execute`` calls `psum` with it. All
engines must call `psum` at the same time, because it uses a collective function of MPI.

You need MPI (``mpiexec``) and mpi4py: ``pip install ".[demo,mpi]"``.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path

import common
import numpy as np

RANKS = Path(__file__).with_name("psum_ranks.py")
ERROR_MAX = 1e-9


def main(argv: Sequence[str] | None = None) -> None:
    """Run the example."""
    parser = common.new_parser(__doc__)
    parser.add_argument(
        "--numbers",
        type=common.positive,
        default=1_000_000,
        help="how many (default: 1,000,000)",
    )
    parser.add_argument(
        "--mpiexec-args",
        default="--oversubscribe",
        help="more arguments for mpiexec, separated by spaces (default: %(default)s)",
    )
    args = parser.parse_args(argv)
    numbers = np.random.default_rng(0).random(args.numbers)
    options = {"args": args.mpiexec_args.split()}
    with common.connected(args, engines="mpi", launcher_options=options) as rc:
        dv = rc[:]
        dv.block = True
        ranks = common.mpi_ranks(rc)
        dv.run(RANKS)
        dv.scatter("values", numbers)
        dv.execute("total = psum(values)")
        totals = dv["total"]
        counts = dv.apply_sync(lambda: len(values))  # noqa: F821 - what was scattered there

    exact = math.fsum(numbers)
    for total in totals:
        difference = abs(total - exact) / exact
        common.check(f"the sum differs by {difference:.1e}", difference <= ERROR_MAX)
    common.print_table(
        ("rank", "numbers", "sum of all"),
        [
            (rank, f"{count:,}", f"{total:.6f}")
            for rank, count, total in sorted(zip(ranks, counts, totals, strict=True))
        ],
    )
    print(f"\nThe sum in this process is {exact:.6f}")


if __name__ == "__main__":
    common.run(main)
