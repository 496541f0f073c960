"""Runs a call with its own random stream, which `client.views.seeds` has chosen.

During the call, the global generators of `random`, numpy and torch are seeded from the stream.
Afterwards they continue from their earlier states, so tasks without a seed notice nothing.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import os
import random
import sys
from collections.abc import Callable, Iterator
from typing import Any

Library = Any  # a module or an object of numpy or torch, which parallelz does not require
Generator = Any

_current: _Stream | None = None  # of the running call


def rng() -> Generator:
    """Return the numpy generator of the running task, or of the running item of a map.

    With ``seed=s``, item ``i`` gets ``default_rng(SeedSequence(s).spawn(n)[i])``. Without a
    seed, and outside tasks, each process has one generator that draws fresh numbers.
    """
    return _unseeded(os.getpid()) if _current is None else _current.generator


def seeded(function: Callable[..., object], seed: object) -> Callable[..., object]:
    """Return a function that takes the index of its stream as a further, last argument."""

    def call(*args: object, **kwargs: object) -> object:
        stream = _Stream(seed, args[-1])
        try:
            stream.enter()
            return function(*args[:-1], **kwargs)
        finally:
            stream.leave()

    return call


@contextlib.contextmanager
def stream_suspended() -> Iterator[None]:
    """Keep the stream of a waiting task from the tasks that run in the block."""
    stream = _current
    if stream is None:
        yield
        return
    numpy_random, torch = _numpy().random, loaded_torch()
    bits, numpy_state = numpy_random.get_bit_generator(), numpy_random.get_state(legacy=False)
    python_state = random.getstate()
    torch_state = None if torch is None else torch.get_rng_state()
    devices = _torch_devices(torch)
    device_states = [(each, i, each.get_rng_state(i)) for each, i in devices]
    stream.leave()
    try:
        yield
    finally:
        stream.enter()
        random.setstate(python_state)
        numpy_random.set_bit_generator(bits)
        numpy_random.set_state(numpy_state)
        if torch is not None:
            torch.set_rng_state(torch_state)
        for module, index, state in device_states:
            module.set_rng_state(state, index)


def seed_imported_torch() -> bool:
    """Seed torch, which the running call has just imported; return whether it has a stream."""
    if _current is not None:
        _current.seed_torch()
    return _current is not None


def loaded_torch() -> Library:
    """Return torch if its import has finished, otherwise None."""
    torch = sys.modules.get("torch")
    return torch if hasattr(torch, "initial_seed") else None


class _Stream:
    """The random numbers of one call, and the states that the generators had before it."""

    def __init__(self, seed: object, index: object) -> None:
        key = index if type(index) is tuple else (index,)
        self._sequence = _numpy().random.SeedSequence(seed, spawn_key=key)
        # Each library needs other bits: `random` and numpy use the same algorithm. A hash is
        # several times faster than `generate_state`.
        self._bits = hashlib.blake2s(self._sequence.pool.astype("<u4")).digest()
        self._python_before: int | None = None
        self._numpy_before: Library = None
        self._torch_before: Library = None

    @functools.cached_property
    def generator(self) -> Generator:
        numpy_random = _numpy().random
        made: Generator = numpy_random.Generator(numpy_random.PCG64(self._sequence))
        return made

    def enter(self) -> None:
        global _current
        numpy = _numpy()
        # To continue from a number that it has drawn is faster than to copy its state.
        self._python_before = random.getrandbits(128)
        random.seed(int.from_bytes(self._bits[:12]))
        self._numpy_before = numpy.random.get_bit_generator()
        numpy.random.set_bit_generator(_spare_bit_generator())
        numpy.random.seed(numpy.frombuffer(self._bits, "<u4", 3, 12))
        _current = self
        self.seed_torch()

    def seed_torch(self) -> None:
        if (torch := loaded_torch()) is not None:
            if self._torch_before is None:
                self._torch_before = torch.default_generator.get_state()
            # `torch.manual_seed` takes 0.15 ms, even without a GPU.
            target = torch if _torch_devices(torch) else torch.default_generator
            target.manual_seed(int.from_bytes(self._bits[24:]))

    def leave(self) -> None:
        global _current
        _current = None
        if self._python_before is not None:
            random.seed(self._python_before)
        if self._numpy_before is not None:
            _numpy().random.set_bit_generator(self._numpy_before)
        if self._torch_before is not None:
            torch = loaded_torch()
            if _torch_devices(torch):
                torch.seed()
            torch.default_generator.set_state(self._torch_before)
            self._torch_before = None


@functools.cache
def _numpy() -> Library:
    try:
        import numpy.random
    except ImportError as error:
        error.add_note("seed= and parallelz.rng() need numpy where the task runs.")
        raise
    return numpy


@functools.cache
def _spare_bit_generator() -> Library:
    """Return what `numpy.random` uses in seeded calls; swapping is faster than copying."""
    return _numpy().random.MT19937()


@functools.lru_cache(maxsize=1)
def _unseeded(_pid: int) -> Generator:
    made: Generator = _numpy().random.default_rng()
    return made


@functools.cache
def _torch_devices(torch: Library) -> list[tuple[Library, int]]:
    """Return the module and the index of each GPU."""
    modules = [getattr(torch, name, None) for name in ("cuda", "xpu", "mps")]
    counts = [(each, getattr(each, "device_count", int)()) for each in modules]
    return [(each, index) for each, count in counts for index in range(count)]
