"""Pickles the tensors of torch as arrays.

torch itself pickles the whole storage of a tensor, so each row would carry all other rows. It
also copies the memory twice, and its pickles of equal tensors differ.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from parallelz.serialize.reducers.arrays import Array, array_type

Tensor = Any
"""A tensor. The type is not named, because torch may not be installed."""


def reducers_of_tensors() -> dict[type, Callable[[Tensor], object]]:
    """Return how to pickle tensors, if torch is imported. A `Parameter` contains one."""
    kind = getattr(sys.modules.get("torch"), "Tensor", None)
    return {} if kind is None else {kind: _reduce_tensor}


def _reduce_tensor(tensor: Tensor) -> object:
    torch = sys.modules["torch"]
    is_dense = tensor.layout is torch.strided and not (tensor.is_quantized or tensor.is_nested)
    # An expanded tensor is larger than its storage.
    if not is_dense or vars(tensor) or tensor.nbytes > tensor.untyped_storage().nbytes():
        return tensor.__reduce_ex__(5)
    values = tensor.detach().resolve_conj().resolve_neg()
    if not (tensor.is_cpu and tensor.nbytes) or array_type() is None:
        is_part = tensor.nbytes < tensor.untyped_storage().nbytes()
        return (
            (values.clone() if is_part else values)
            .requires_grad_(tensor.requires_grad)
            .__reduce_ex__(5)
        )
    # The axes in the order in which they are laid out in memory, so that a dense tensor is not
    # copied.
    axes = sorted(range(tensor.ndim), key=lambda axis: -tensor.stride(axis))
    values = values.permute(axes).contiguous()
    memory = values.as_strided([values.numel()], [1]).view(torch.uint8).numpy()
    return (
        _make_tensor,
        (memory, tensor.dtype, tuple(values.shape), axes, tensor.requires_grad),
    )


def _make_tensor(
    memory: Array,
    dtype: object,
    shape: tuple[int, ...],
    axes: list[int],
    requires_grad: bool,  # noqa: FBT001
) -> Tensor:
    import torch

    values = torch.from_numpy(memory).view(dtype).reshape(shape)
    values = values.permute([axes.index(axis) for axis in range(len(axes))])
    return values.detach().requires_grad_(requires_grad)
