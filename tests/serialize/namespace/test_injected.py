"""The names in an engine's namespace, when several programs use it."""

from __future__ import annotations

import weakref
from collections.abc import Callable

import pytest

from parallelz.serialize.namespace.injected import Supplies


class Table:
    """Something large."""


@pytest.mark.parametrize("forget", [Supplies.forget, Supplies.forget_replaced])
def test_what_is_deleted_is_freed_although_another_program_had_set_it(
    forget: Callable[[Supplies], None],
) -> None:
    names: dict[str, object] = {}
    supplies = Supplies(names)
    supplies.serve("one")
    names["table"] = Table()
    freed = weakref.ref(names["table"])
    supplies.serve("two")
    names.clear()
    forget(supplies)
    assert freed() is None
