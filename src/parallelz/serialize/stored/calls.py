"""Separates stored calls from their function, so that another function can take its place."""

from __future__ import annotations

import io
import pickle
from collections.abc import Iterator
from typing import Any, cast

from parallelz.ids import Digest
from parallelz.serialize import payload
from parallelz.serialize.by_value.class_cache import BroughtClass, bring
from parallelz.serialize.by_value.pickler import _make_bytes, _make_memoryview
from parallelz.serialize.functions import definitions, initializers
from parallelz.serialize.functions.definitions import DefinedFunction, Definition, Part, define
from parallelz.serialize.functions.initializers import POOL_MARK, WithSteps, nested
from parallelz.serialize.namespace.injected import current_injected_globals
from parallelz.serialize.payload import JOINT, Call, Payload


class CallLoader:
    """Unpickles the arguments of stored calls, so that they can go to another function.

    A large argument that several calls have shared is loaded only once.

    Attributes
    ----------
    has_joint
        Whether the arguments of any call were part of its function's data.
    """

    def __init__(self) -> None:
        self.has_joint = False
        self._parts: dict[Digest, DefinedFunction] = {}
        self._classes: dict[Digest, list[BroughtClass]] = {}  # keeps them available

    def load(self, definition: Definition, pickled: Payload) -> Call:
        """Unpickle the arguments of a stored call, without loading its function.

        `definition` is that pickled function. It has the classes and the large arguments to
        which the call may refer.
        """
        injected_globals = current_injected_globals()
        if definition.digest not in self._classes:
            self._classes[definition.digest] = [
                bring(*each)
                for wrapper in _wrappers_of(definition)
                if not isinstance(wrapper, WithSteps)
                for each in wrapper.classes
            ]
            for part in definition.parts:
                shared = _SharedPart(injected_globals, part.name, *part.payload)
                self._parts.setdefault(part.digest, shared)
        function = DefinedFunction(injected_globals, definition.name, b"", (), self._parts)
        call = cast("Call", function.load_call(*pickled))
        if call[0] != JOINT:
            return call
        self.has_joint = True
        return cast("Call", call[1][:-1])


class _SharedPart(DefinedFunction):
    """A large argument that is unpickled only once, so that all calls share one object."""

    _copy: object = None

    def copy(self) -> object:
        if self._copy is None:
            self._copy = super().copy()
        return self._copy


def with_steps_of(
    stored: Definition, definition: Definition, *, only_pools: bool
) -> Definition:
    """Return `definition` with the initializers and persistent pushes of a stored function."""
    for wrapper in reversed([*_wrappers_of(stored)]):
        if isinstance(wrapper, WithSteps) and (POOL_MARK in wrapper.client or not only_pools):
            pickled = payload.dump(wrapper._replace(function=nested(definition.payload)))
            definition = define(definition.name, pickled, (*stored.parts, *definition.parts))
    return definition


def steps_of_others(stored: Definition, client: str) -> Iterator[str]:
    """Yield the titles of a stored function's initializers and pushes from other clients."""
    for wrapper in _wrappers_of(stored):
        if isinstance(wrapper, WithSteps) and wrapper.client.partition(POOL_MARK)[0] != client:
            yield from (step.title for step in wrapper.steps)


def _wrappers_of(definition: Definition) -> Iterator[WithSteps | definitions._WithClasses]:
    """Yield the outer layers of a pickled function, which carry classes or initializers.

    The function itself is not unpickled, because it is being replaced.
    """
    data, frames = definition.payload
    while True:
        pickled, buffers = payload.pickle_in(data, frames)
        try:
            wrapper = _WrapperUnpickler(io.BytesIO(pickled), buffers=buffers).load()
        except _NoWrapper:
            return
        yield wrapper
        data, frames = wrapper.function if isinstance(wrapper, WithSteps) else wrapper[1:]


class _NoWrapper(Exception):
    """Raised to stop unpickling at the function itself, once its wrappers have been read."""


class _WrapperUnpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:  # noqa: ANN401 - as in pickle
        found = super().find_class(module, name) if module.startswith("parallelz.") else None
        if found is definitions._part:
            return Part
        if found in (
            initializers._load,
            definitions._WithClasses,
            _make_memoryview,
            _make_bytes,
        ):
            return found
        raise _NoWrapper
