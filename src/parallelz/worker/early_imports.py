"""Imports the parts of libraries that one map has needed before the next map's tasks run.

Each map gets new workers. If the tasks of one map have imported ``scipy.stats``, the next ones
need not wait for it: `parts_among` picks such modules, and `import_parts` imports them. No
result may depend on that, so tasks still have to import the following themselves:

Libraries that the program has not imported, because a task may first set a variable for them,
such as ``MATPLOTLIBRC``. For the other libraries, that would be too late in a plain loop, too.

Single modules, because their import may switch something on, as that of
`sklearn.experimental.enable_halving_search_cv` does.

pyplot, because after its import, ``matplotlib.use("TkAgg")`` fails on a host without a screen.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable, Set

from parallelz.system.memory.gc_pause import collection_paused
from parallelz.worker import importing
from parallelz.worker.libraries import public_packages

_OF_MATPLOTLIB = (
    "matplotlib.figure",
    *(f"matplotlib.backends.backend_{name}" for name in ("agg", "pdf", "svg")),
)


def parts_among(imported: Collection[str], libraries: Set[str]) -> set[str]:
    """Return those of the `imported` modules that may be imported before the next tasks.

    Call this in the process that has imported them. `libraries` are the top-level names that
    count, such as "scipy" or "matplotlib".
    """
    names = {each for each in imported if each.partition(".")[0] in libraries}
    of_matplotlib = {each for each in names if each.partition(".")[0] == "matplotlib"}
    return public_packages(names - of_matplotlib) | of_matplotlib.intersection(_OF_MATPLOTLIB)


def import_parts(names: Iterable[str]) -> None:
    """Import these modules of libraries, and leave any error to the task that needs them."""
    with collection_paused():
        for name in sorted(names):
            with contextlib.suppress(Exception):
                importing.import_library(name)
