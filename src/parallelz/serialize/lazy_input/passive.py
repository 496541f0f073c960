"""Recognizes *passive* inputs: reading them runs no code that could change an object.

An input that is not recognized only takes longer to read.
"""

from __future__ import annotations

import array
import dis
import functools
import gc
import itertools
from collections import OrderedDict, deque
from collections.abc import Iterable
from types import CodeType, GeneratorType
from typing import Any

from parallelz.serialize.bytecode import CONSTANT_LOADS
from parallelz.serialize.reducers.arrays import array_type
from parallelz.system.python.named_classes import imported_class

_SAMPLES: list[Any] = [
    *([], (), range(0), "", b"", bytearray(), array.array("b"), deque(), set(), frozenset()),
    *(view for k in ({0: 0}, OrderedDict()) for view in (k, k.keys(), k.values(), k.items())),
]
_COLLECTIONS = frozenset(
    [
        *map(type, _SAMPLES),
        *(type(iter(each)) for each in _SAMPLES),
        itertools.repeat,
        itertools.count,
        # These have read their own inputs when they were created.
        itertools.product,
        itertools.permutations,
        itertools.combinations,
        itertools.combinations_with_replacement,
    ]
)
_OF_LIBRARIES = (
    ("dask.array", "Array"),
    ("h5py", "Dataset"),
    ("jax", "Array"),
    ("numpy", "ndarray"),
    ("pandas", "Series"),
    ("pandas", "Index"),
    ("polars", "Series"),
    ("pyarrow", "Array"),
    ("pyarrow", "ChunkedArray"),
    ("torch", "Tensor"),
    ("xarray", "DataArray"),
    ("zarr", "Array"),
)
_BY_INDEX = "iterator"  # Python's own, for arrays and other objects with `__getitem__`
_ARRANGING = (
    *("LOAD_FAST", *CONSTANT_LOADS, "LOAD_GLOBAL", "LOAD_DEREF", "STORE_FAST"),
    *("BUILD_TUPLE", "BUILD_LIST", "BUILD_MAP", "COPY_FREE_VARS"),
    *("GET_ITER", "FOR_ITER", "END_FOR", "JUMP_BACKWARD", "POP_TOP", "POP_ITER"),
    *(
        "RESUME",
        "YIELD_VALUE",
        "RETURN_",
        "RERAISE",
        "CALL_INTRINSIC_1",
        "LOAD_COMMON_CONSTANT",
    ),
)
"""How the names of instructions begin that only loop, and put variables into containers."""


def are_passive(sequences: Iterable[object]) -> bool:
    """Return whether it is certain that reading these inputs changes none of their items."""
    return all(map(is_passive, sequences))


def is_passive(source: Any) -> bool:  # noqa: ANN401 - any iterable
    """Return whether it is certain that reading an input changes none of its items.

    >>> is_passive(zip([[1], [2]], itertools.repeat({}))), is_passive(map(list.pop, [[1]]))
    (True, False)
    """
    kind = type(source)
    if kind in _COLLECTIONS:
        return True
    if kind is zip:
        return are_passive(source.__reduce__()[1])
    if kind is enumerate or (kind.__module__, kind.__name__) == ("builtins", _BY_INDEX):
        return is_passive(source.__reduce__()[1][0])
    if kind is itertools.islice:
        return are_passive(each for each in gc.get_referents(source) if each is not kind)
    if kind is GeneratorType:
        if source.gi_frame is None or not _only_arranges(source.gi_code):
            return False
        return is_passive(source.gi_frame.f_locals.get(".0"))  # what the expression loops over
    if str(kind.__module__).startswith("parallelz."):  # the results of other tasks
        return True
    return any(issubclass(kind, imported_class(*where) or ()) for where in _OF_LIBRARIES)


@functools.lru_cache(maxsize=256)
def _only_arranges(code: CodeType) -> bool:
    """Return whether code is like ``((table, x) for x in xs)``: one loop, and no operation."""
    names = [each.opname for each in dis.get_instructions(code)]
    return names.count("FOR_ITER") == 1 and all(name.startswith(_ARRANGING) for name in names)


def are_in_memory(sequences: Iterable[object]) -> bool:
    """Return whether all these inputs of a map are lists, tuples, ranges or numpy arrays.

    These can be sliced and read ahead, at once and without effects. A generator, in contrast,
    may block, and can be read only once.
    """
    return {*map(type, sequences)} <= {list, tuple, range, array_type()}
