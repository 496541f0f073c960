"""`Actor`: the handle of an object that stays on an engine."""

from __future__ import annotations

import weakref
from typing import NoReturn, Self

from parallelz.client.actors import lifetime
from parallelz.client.actors.calls import Address, Caller, Function
from parallelz.client.actors.in_tasks import await_at_end, connection_for
from parallelz.client.results.async_result import AsyncResult, ResultValue
from parallelz.errors import CannotCache, is_parallelz_error
from parallelz.system.python.lending import refuse_in_method

__tracebackhide__ = is_parallelz_error


class Actor:
    """The handle of an object that stays on an engine; `View.actor` returns it.

    Each name that is not listed here is a method of the object: ``actor.run(1000)`` calls it
    there, and returns an `AsyncResult`. Calls run one at a time, and those of one client or
    task in order. You can pass the handle to tasks, and use it in a ``with`` statement.
    """

    __slots__ = ("__weakref__", "_address", "_caller", "_factory", "_finalizer")
    _address: Address
    _factory: Function
    _caller: Caller | None  # None: this copy has not connected yet
    _finalizer: weakref.finalize[..., Actor] | None

    def __init__(
        self, address: Address, factory: Function, caller: Caller | None = None
    ) -> None:
        finalizer = None
        if caller is not None:
            finalizer = weakref.finalize(self, lifetime.drop, caller)
            finalizer.atexit = False
            # A pickled actor stays open without this handle, and is then no twin of new ones.
            weakref.finalize(self, setattr, caller, "random_key", None)
        object.__setattr__(self, "_address", address)
        object.__setattr__(self, "_factory", factory)
        object.__setattr__(self, "_caller", caller)
        object.__setattr__(self, "_finalizer", finalizer)

    def __repr__(self) -> str:
        is_closed = self._caller is not None and self._caller.closing is not None
        state = "closed" if is_closed else f"on engine {self.engine_id}"
        return f"<Actor({self._address.name}): {state}>"

    @property
    def engine_id(self) -> int:
        """The id of the engine that has the object."""
        return self._address.engine_id

    def apply_async(self, f: Function, /, *args: object, **kwargs: object) -> AsyncResult:
        """Call ``f(object, *args, **kwargs)`` on the engine, and return an `AsyncResult`.

        ``object`` is the object that the actor keeps there. Use this for what it has no method
        for: ``actor.apply_async(getattr, "count")`` reads an attribute.
        """
        if not callable(f):
            raise TypeError(f"f must be callable, not {type(f)}")
        return _call(self, f, args, kwargs)

    def apply_sync(self, f: Function, /, *args: object, **kwargs: object) -> ResultValue:
        """Call ``f(object, *args, **kwargs)`` on the engine, wait, and return the result.

        ``object`` is the object that the actor keeps there. Use this for what it has no method
        for: ``actor.apply_sync(getattr, "count")`` reads an attribute.
        """
        return self.apply_async(f, *args, **kwargs).get_or_cancel()

    def close(self) -> None:
        """Wait for earlier calls, call the object's ``close`` if it has one, and drop it.

        Later calls raise RuntimeError. Closing again does nothing.
        """
        refuse_in_method("close an actor")
        lifetime.close(_caller_of(self))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    def __getattr__(self, name: str) -> Method:
        if name.startswith("_") and name.endswith("_"):  # Python and IPython look for hooks
            raise AttributeError(f"the handle of an actor has no {name}; use apply_sync")
        return Method(self, name)

    def __setattr__(self, name: str, value: object) -> NoReturn:
        raise AttributeError(
            f"this would set {name} of the handle, not of the {self._address.name} on its"
            f" engine. Use actor.apply_sync(setattr, {name!r}, value)"
        )

    def __reduce__(self) -> tuple[object, ...]:
        if self._finalizer is not None:
            self._finalizer.detach()  # nobody can tell when the last copy is dropped
        if self._caller is not None and self._caller.creation is not None:
            self._caller.warn_of_twins()
            self._caller.creation.wait()  # or the call of a task could overtake it
        return (Actor, (self._address, self._factory))

    def __cache_key__(self) -> NoReturn:
        raise CannotCache(
            f"it uses the actor {self._address.name}, whose state may change, and a cached call"
            " would not call it. Pass values instead, or use the actor outside the task"
        )


class Method:
    """A method of an actor. Calling it returns an `AsyncResult`."""

    __slots__ = ("__name__", "_actor")

    def __init__(self, actor: Actor, name: str) -> None:
        self._actor, self.__name__ = actor, name

    def __call__(self, /, *args: object, **kwargs: object) -> AsyncResult:
        """Call the method on the engine, without waiting."""
        return _call(self._actor, self.__name__, args, kwargs)

    def __repr__(self) -> str:
        return f"<method {self.__name__} of {self._actor!r}; {self._advice()}>"

    def __bool__(self) -> NoReturn:
        raise TypeError(f"actor.{self.__name__} is a method, not a value; {self._advice()}")

    def __reduce__(self) -> tuple[object, ...]:
        return (Method, (self._actor, self.__name__))

    def _advice(self) -> str:
        return f"to read an attribute, use actor.apply_sync(getattr, {self.__name__!r})"


def _caller_of(actor: Actor) -> Caller:
    caller = actor._caller
    if caller is None:
        caller = Caller(connection_for(actor._address), actor._address, actor._factory)
        object.__setattr__(actor, "_caller", caller)
    return caller


def _call(
    actor: Actor, operation: str | Function, args: tuple[object, ...], kwargs: dict[str, object]
) -> AsyncResult:
    refuse_in_method("call an actor")
    caller = _caller_of(actor)
    result = caller.call(operation, args, kwargs)
    if caller.creation is None:
        await_at_end(result)
    return result
