"""The children of a `numpy.random.SeedSequence`, computed for many indices at once.

numpy takes longer to create one child than all the rest of a seeded task. This module gives the
same numbers, which numpy promises never to change. Only tasks that call `rng` import it.
"""

from __future__ import annotations

import functools
from typing import Any

import numpy as np
from numpy.random import SeedSequence
from numpy.random.bit_generator import ISpawnableSeedSequence

Seed = int | tuple[int, ...]

_BLOCK = 256  # indices
_POOL_SIZE = 4  # 32-bit words, as all constants here are those of numpy
_HASH_A, _HASH_B = (0x43B0D7E5, 0x931E8875), (0x8B51F9DD, 0x58F38DED)
_MIX_LEFT, _MIX_RIGHT = np.uint32(0xCA01F9DD), np.uint32(0x4973F715)


def child_of(seed: Seed, index: int | tuple[int, ...]) -> Any:  # noqa: ANN401 - a seed sequence
    """Return an object that acts as ``SeedSequence(seed, spawn_key=(index,))``.

    An `index` that is a tuple is the whole spawn key.
    """
    if isinstance(index, tuple):
        return SeedSequence(seed, spawn_key=index)
    return _Child(seed, index) if index < 2**32 else SeedSequence(seed, spawn_key=(index,))


class _Child(ISpawnableSeedSequence):
    """A fast stand-in for one child of a `SeedSequence`.

    It has a shortcut for the state that the generator PCG64 asks for, and forwards everything
    else to a real `SeedSequence`.
    """

    def __init__(self, seed: Seed, index: int) -> None:
        self._seed, self._index = seed, index

    @functools.cached_property
    def _real(self) -> SeedSequence:
        return SeedSequence(self._seed, spawn_key=(self._index,))

    def __getattr__(self, name: str) -> object:
        return getattr(self._real, name)

    def __reduce__(self) -> Any:  # noqa: ANN401 - as pickle wants it
        return self._real.__reduce__()

    def generate_state(self, n_words: int, dtype: Any = np.uint32) -> Any:  # noqa: ANN401
        if (n_words, dtype) != (4, np.uint64):
            return self._real.generate_state(n_words, dtype)
        return _states(self._seed, self._index // _BLOCK)[self._index % _BLOCK].copy()

    def spawn(self, n_children: int) -> Any:  # noqa: ANN401 - seed sequences
        return self._real.spawn(n_children)


@functools.lru_cache(maxsize=8)
def _states(seed: Seed, block: int) -> Any:  # noqa: ANN401 - an array
    """Return the PCG64 seeds of 256 consecutive children of ``SeedSequence(seed)``.

    The first child has the index ``256 * block``. Each row has the four 64-bit words of one
    child.
    """
    numbers = seed if isinstance(seed, tuple) else (seed,)
    word_count = sum(max(1, -(-number.bit_length() // 32)) for number in numbers)
    indices = np.arange(_BLOCK, dtype=np.uint32)[:, None] + np.uint32(block * _BLOCK)
    hashed = _hashed(indices, _HASH_A, _POOL_SIZE * max(word_count, _POOL_SIZE), _POOL_SIZE)
    pools = _MIX_LEFT * SeedSequence(seed).pool - _MIX_RIGHT * hashed
    words = _hashed(np.tile(pools ^ (pools >> 16), 2), _HASH_B, 0, 2 * _POOL_SIZE)
    return words.astype("<u4").view("<u8").astype(np.uint64)


def _hashed(words: Any, constants: tuple[int, int], first: int, count: int) -> Any:  # noqa: ANN401
    """Apply the hash of numpy's `SeedSequence` to `count` columns of 32-bit words at once.

    The hash uses another key for each word. `constants` are the first key and the factor from
    one key to the next, and `first` is how many keys were used earlier.
    """
    start, factor = constants
    steps = range(first, first + count + 1)
    keys = np.array([start * pow(factor, step, 2**32) % 2**32 for step in steps], np.uint32)
    words = (words ^ keys[:-1]) * keys[1:]
    return words ^ (words >> 16)
