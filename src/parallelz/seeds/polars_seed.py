"""Undoes a seed of polars that the import of a user's module has set on a worker.

polars' generator can be neither read nor restored. So a worker notes who has seeded it last,
and renews it if that was an import.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from parallelz.seeds.seeding import renew
from parallelz.system.python.after_import import call_after_import


class PolarsSeed:
    """As a context manager, it delays the renewal while a task's function is loaded.

    So the seed of one module still reaches the data that the next one draws.
    """

    def __init__(self) -> None:
        self._import_count = 0  # that are running
        self._delay_count = 0
        self._is_of_import = False

    def watch(self) -> None:
        call_after_import("polars", self._note_seeds, now=True)

    def _note_seeds(self) -> None:
        # The compiled function is replaced, because modules may have bound the public one.
        public = getattr(sys.modules["polars"], "set_random_seed", None)
        native = getattr(public, "__globals__", {}).get("plr")
        if (usual := getattr(native, "set_random_seed", None)) is None:
            return

        def set_random_seed(seed: int) -> None:
            usual(seed)
            self._is_of_import = self._import_count > 0

        vars(native)["set_random_seed"] = set_random_seed

    @contextmanager
    def importing(self) -> Iterator[None]:
        self._import_count += 1
        try:
            yield
        finally:
            self._import_count -= 1
            self._renew_if_due()

    def __enter__(self) -> None:
        self._delay_count += 1

    def __exit__(self, *_: object) -> None:
        self._delay_count -= 1
        self._renew_if_due()

    def _renew_if_due(self) -> None:
        if self._is_of_import and not (self._import_count or self._delay_count):
            renew("polars")


polars_seed = PolarsSeed()
