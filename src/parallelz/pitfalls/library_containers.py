"""The containers of libraries that keep their data in memory, so that a worker fills a copy.

Only an observed change may count for them. Their ``sort`` or ``add`` changes nothing, so a
guess from the code would be wrong.
"""

from __future__ import annotations

import functools
import re
from typing import Any

from parallelz.system.memory.mappings import is_in_shared_mapping
from parallelz.system.python.named_classes import imported, instances

_TENSOR = "torch.Tensor"
CONTAINERS = {
    "array.array": "from(list|bytes)",
    "cupy.ndarray": "",
    "networkx.Graph": "(add|remove)_.*",
    "numpy.ma.MaskedArray": "",
    "PIL.Image.Image": "paste|put.*|alpha_composite",
    "polars.DataFrame": "(insert|replace)_column",
    "polars.Series": "scatter",
    "scipy.sparse.sparray": "setdiag",
    "scipy.sparse.spmatrix": "setdiag",
    _TENSOR: "[a-z].*_",
}
"""Each class, with a pattern for its methods that fill it, beyond those of Python's lists."""


def filling_methods(value: object) -> frozenset[str]:
    kind: type = type(value)
    return _filling_methods(kind)


@functools.lru_cache(maxsize=256)
def _filling_methods(kind: type) -> frozenset[str]:
    patterns = [each for name, each in CONTAINERS.items() if issubclass(kind, imported(name))]
    return frozenset(
        name for each in patterns for name in dir(kind) if re.fullmatch(each, name)
    )


def is_private(value: Any) -> bool:  # noqa: ANN401 - any object
    """Return whether a value is such a container, and the program shares none of its memory."""
    if not instances([value], *CONTAINERS):
        return False
    if instances([value], _TENSOR):
        return not (_is_dense_on_cpu(value) and value.is_shared())
    parts = [value, *getattr(value, "__dict__", {}).values()]
    return all(map(_lies_in_an_array, instances(parts, "numpy.ndarray")))


def is_mapped_tensor(value: Any) -> bool:  # noqa: ANN401 - any object
    """Return whether the writes to a tensor reach a memmap or a `RawArray`; ask in the worker.

    A fork shares that memory, but a new process has a copy.
    """
    is_dense = bool(instances([value], _TENSOR)) and _is_dense_on_cpu(value)
    return is_dense and is_in_shared_mapping(value.data_ptr())


def _is_dense_on_cpu(tensor: Any) -> bool:  # noqa: ANN401 - of torch
    return bool(tensor.is_cpu) and str(tensor.layout) == "torch.strided"


def _lies_in_an_array(array: Any) -> bool:  # noqa: ANN401 - of numpy
    """Return False for the memory of another kind of object, such as a mapped file."""
    while instances([array.base], "numpy.ndarray"):
        array = array.base
    return array.base is None
