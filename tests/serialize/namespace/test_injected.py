"""The names in an engine's namespace, when several programs use it."""

from __future__ import annotations

import weakref
from collections.abc import Callable

import pytest

from parallelz.serialize.namespace.injected import InjectedGlobals


class Table:
    """Something large."""


@pytest.mark.parametrize("forget", [InjectedGlobals.forget, InjectedGlobals.forget_replaced])
def test_what_is_deleted_is_freed_although_another_program_had_set_it(
    forget: Callable[[InjectedGlobals], None],
) -> None:
    names: dict[str, object] = {}
    injected_globals = InjectedGlobals(names)
    injected_globals.serve("one")
    names["table"] = Table()
    freed = weakref.ref(names["table"])
    injected_globals.serve("two")
    names.clear()
    forget(injected_globals)
    assert freed() is None
