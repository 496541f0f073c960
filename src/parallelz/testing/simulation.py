"""``python -m parallelz.testing.simulation`` runs ``tests/simulate.py`` of a checkout."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path


def main(argv: Sequence[str] | None = None) -> int:
    """Run the simulation tests, ``tests/simulate.py``, and return their exit code.

    The script is not installed with the package. So this looks for it in the source checkout
    that has this file, and then in the current directory, and exits with a message if neither
    has it. `argv` is passed on to it.
    """
    for checkout in (Path(__file__).parents[3], Path.cwd()):
        if (checkout / "tests/simulation/simulation.py").is_file():
            arguments = sys.argv[1:] if argv is None else argv
            return subprocess.call([sys.executable, checkout / "tests/simulate.py", *arguments])
    sys.exit(
        "the simulation is part of parallelz's tests; run this in a checkout of its source"
    )


if __name__ == "__main__":
    sys.exit(main())
