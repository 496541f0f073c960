"""Records which global variables of the program its shipped functions read.

Clients compare them with the names that the program has set on engines.
"""

from __future__ import annotations

import weakref
from collections.abc import Sequence
from types import FunctionType
from typing import Protocol


class Observer(Protocol):
    """Is notified of each function of ``__main__`` that is pickled."""

    def note_reader(self, function: FunctionType, names: Sequence[str]) -> None:
        """Record that this function reads these global names."""


observers: weakref.WeakSet[Observer] = weakref.WeakSet()


def note_shipped(function: FunctionType, names: Sequence[str]) -> None:
    """Report that a function of ``__main__`` that reads these globals is being pickled."""
    for observer in list(observers):
        observer.note_reader(function, names)
