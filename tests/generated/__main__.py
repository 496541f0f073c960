"""Prepare the interpreter for ``python tests/generated``, and run `command`."""

import os
import sys
from pathlib import Path

if __name__ == "__main__":
    os.environ["OPENBLAS_NUM_THREADS"] = (
        "1"  # this process forks, so numpy may start no threads
    )
    sys.path[0] = str(Path(__file__).resolve().parents[1])

    from generated.command import main

    sys.exit(main())
