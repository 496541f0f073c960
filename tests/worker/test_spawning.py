"""What processes that a task spawns find in their main module."""

from __future__ import annotations

import pickle
import threading

import pytest

from parallelz.serialize.modules.importer import importable
from parallelz.serialize.namespace.injected import (
    current_injected_globals,
    use_injected_globals,
)
from parallelz.worker.spawning import MainName, fill

CODE = """
scale = 2
class Kind:
    pass
def double(x):
    return x * scale
def locked(lock=lock):
    pass
"""


def test_functions_and_classes_come_along_and_what_cannot_stays(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(importable, "started_s", None)  # `fill` sets it
    names: dict[str, object] = {"__name__": "__main__", "lock": threading.Lock(), "data": [1]}
    exec(CODE, names)
    before = current_injected_globals()
    try:
        module = pickle.loads(pickle.dumps(MainName(names)))
        there: dict[str, object] = {}
        fill(there)
    finally:
        use_injected_globals(before)
    assert module == "parallelz.worker.spawned"
    assert {"Kind", "double", "scale"} <= there.keys()
    assert there["double"](4) == 8  # type: ignore[operator]
    assert there.keys().isdisjoint({"locked", "lock", "data"})
