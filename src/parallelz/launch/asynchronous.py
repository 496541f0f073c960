"""Awaitable versions of blocking methods, for event loops and notebooks."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Concatenate, ParamSpec, TypeVar

P = ParamSpec("P")
R = TypeVar("R")
C = TypeVar("C")


def awaited(
    method: Callable[Concatenate[C, P], R],
) -> Callable[Concatenate[C, P], Coroutine[object, object, R]]:
    """Return the awaitable version of a method ``name_sync``, which runs it in a thread."""

    async def twin(self: C, /, *args: P.args, **kwargs: P.kwargs) -> R:
        # Imported here because it is slow; a caller that awaits has it already.
        import asyncio

        return await asyncio.to_thread(method, self, *args, **kwargs)

    twin.__name__ = method.__name__.removesuffix("_sync")
    twin.__qualname__ = method.__qualname__.removesuffix("_sync")
    twin.__doc__ = f"Do the same as `{method.__name__}`, and return a coroutine."
    return twin
