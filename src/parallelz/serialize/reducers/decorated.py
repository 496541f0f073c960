"""Pickles functions that are decorated with `functools` or numba.

The objects that ``lru_cache``, ``cache`` and ``singledispatch`` return have parts that cannot
be pickled. So they are created again on the receiving side, with an empty cache. The decorated
function may call itself through the decorator, so the outer object is created first and filled
afterwards.

Engines keep such a cache from map to map, so they follow the program's ``cache_clear()``.
"""

from __future__ import annotations

import functools
import os
import pickle
import sys
from collections.abc import Callable, Iterable, Mapping
from types import FunctionType
from typing import Any

import cloudpickle

from parallelz.errors import PACKAGE_DIR
from parallelz.system.imports import snapshots
from parallelz.system.memory.heap import tracked_instances

CACHED = type(functools.lru_cache(lambda: None))
"""The type of objects that `functools.lru_cache` and `functools.cache` return."""

_DISPATCHER_CODE = functools.singledispatch(lambda _: None).__code__  # type: ignore[attr-defined]
_MADE_ANEW = frozenset(
    ["__wrapped__", "cache_parameters", "register", "dispatch", "registry", "_clear_cache"]
)

Reduced = tuple[Any, ...]
"""A reduce value of pickle: a callable, its arguments, a state, and a setter for the state."""


def reduce_cached(cached: Any, inside: Reduced | None) -> Reduced:  # noqa: ANN401 - `CACHED`
    """Return a reduce value that rebuilds an `lru_cache` function with an empty cache.

    Parameters
    ----------
    inside
        The reduce value of the function inside, whose state is then set last, so that it can
        call itself through the cache. None: pickle it as usual.
    """
    parameters = cached.cache_parameters()
    if inside is None:
        return (_cache, (cached.__wrapped__, parameters), sent_attributes_of(cached))
    make, made_of, state, _, _, set_state = inside
    return (
        _make_cached,
        (parameters, make, made_of),
        (set_state, state, sent_attributes_of(cached)),
        None,
        None,
        _set_cached,
    )


def sent_attributes_of(function: Callable[..., object]) -> dict[str, object]:
    """Return the attributes to send with an `lru_cache` or `singledispatch` function.

    Those that the decorator creates itself, such as ``__wrapped__`` and ``registry``, are left
    out, because the receiver applies the decorator again.
    """
    return {
        name: each
        for name, each in vars(function).items()
        if name not in _MADE_ANEW and not _is_noting(each)
    }


clears: dict[str, bytes] = {}
"""A random mark for the program's latest ``cache_clear()`` of each memo, by its name."""

_followed: dict[str, bytes] = {}  # on an engine


def note_clears(memos: Iterable[Any]) -> None:
    """From now on, record in `clears` when the user clears one of these `CACHED` functions.

    The call leaves no other trace, because only the engines' caches may be filled.
    """
    for memo in memos:
        vars(memo).setdefault("cache_clear", functools.partial(_clear_and_note, memo))


def _is_noting(value: object) -> bool:
    return type(value) is functools.partial and value.func is _clear_and_note


def _clear_and_note(memo: Any) -> None:  # noqa: ANN401 - `CACHED`
    CACHED.cache_clear(memo)
    caller = sys._getframe().f_back  # an exit handler has none
    if caller is None or not caller.f_code.co_filename.startswith(PACKAGE_DIR):
        clears[_name_of(memo)] = os.urandom(8)


def follow_clears(marks: Mapping[str, bytes]) -> None:
    """Empty this engine's memos whose marks in the program's `clears` are new."""
    if names := {name for name, _ in marks.items() - _followed.items()}:
        # Each pickle may have brought its own copy. A preloaded module's memos are frozen.
        of_modules = [each.value for each in [*snapshots.nodes.values()]]
        for memo in (*tracked_instances([CACHED]), *of_modules):
            if type(memo) is CACHED and _name_of(memo) in names:
                memo.cache_clear()
        _followed.update(marks)


def _name_of(memo: object) -> str:
    return f"{vars(memo).get('__module__')}:{vars(memo).get('__qualname__')}"


def _cache(function: Callable[..., object], parameters: Mapping[str, Any]) -> object:
    return functools.lru_cache(**parameters)(function)


def _make_cached(
    parameters: Mapping[str, Any], make: Callable[..., FunctionType], made_of: tuple[Any, ...]
) -> object:
    return _cache(make(*made_of), parameters)


def _set_cached(cached: Any, values: tuple[Any, ...]) -> None:  # noqa: ANN401 - `CACHED`
    set_state, state, attributes = values
    inside = cached.__wrapped__
    set_state(inside, state)
    functools.update_wrapper(cached, inside)
    vars(cached).update(attributes)


def reduce_compiled(ufunc: Any) -> Reduced:  # noqa: ANN401 - of numba
    """Return a reduce value for a numba ufunc that lets the receiver reuse its compilation.

    With numba's own pickle, an engine would compile the ufunc each time that it arrives.
    """
    return (_compiled, (cloudpickle.dumps(ufunc.__reduce__()),))


@functools.lru_cache(maxsize=64)
def _compiled(pickled: bytes) -> object:
    make, made_of = pickle.loads(pickled)
    return make(*made_of)


def is_dispatcher(function: FunctionType) -> bool:
    """Return whether a function was created by `functools.singledispatch`."""
    return function.__code__ is _DISPATCHER_CODE


def reduce_dispatcher(dispatcher: Any) -> Reduced:  # noqa: ANN401 - see `is_dispatcher`
    """Return a reduce value that rebuilds a `functools.singledispatch` function."""
    state = (dict(dispatcher.registry), sent_attributes_of(dispatcher))
    return (_make_dispatcher, (dispatcher.__name__,), state, None, None, _set_dispatcher)


def _make_dispatcher(name: str) -> object:
    def default(_: object) -> None:
        """Do nothing; this only lets an empty `singledispatch` function be created.

        The real implementations may call that function, so they are unpickled after it.
        Registering the one for `object` then replaces this stub.
        """

    default.__name__ = name
    return functools.singledispatch(default)


def _set_dispatcher(dispatcher: Any, values: tuple[Any, ...]) -> None:  # noqa: ANN401 - as above
    registry, attributes = values
    for kind, function in registry.items():
        dispatcher.register(kind, function)
    functools.update_wrapper(dispatcher, registry[object])
    vars(dispatcher).update(attributes)


def reduce_dispatching_method(method: Any) -> Reduced:  # noqa: ANN401 - `singledispatchmethod`
    """Return a reduce value for a `singledispatchmethod`, without its cache."""
    return (_dispatching_method, (method.func, method.dispatcher))


def _dispatching_method(function: Callable[..., Any], dispatcher: Any) -> object:  # noqa: ANN401
    made = functools.singledispatchmethod(function)
    made.dispatcher = dispatcher
    return made


def reduce_cached_property(cached: functools.cached_property[Any]) -> Reduced:
    """Return a reduce value that rebuilds a `functools.cached_property` from its function."""
    state = {name: value for name, value in vars(cached).items() if name != "func"}
    return (functools.cached_property, (cached.func,), state)
