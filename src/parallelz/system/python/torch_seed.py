"""Reads the global generators of torch, without importing it or starting CUDA."""

from __future__ import annotations

import sys
from typing import Any


def loaded_torch() -> Any:  # noqa: ANN401 - a module
    """Return the module torch if its import has finished, otherwise None."""
    torch = sys.modules.get("torch")
    return torch if hasattr(torch, "initial_seed") else None


def torch_generators(torch: Any) -> list[Any]:  # noqa: ANN401 - a module
    return [torch.default_generator, *torch.cuda.default_generators]  # none before CUDA starts


def is_torch_seeded() -> bool:
    """Guess from the size of its seeds whether torch was given one. Its own have 53 bits."""
    torch = loaded_torch()
    return torch is not None and any(k.initial_seed() < 2**32 for k in torch_generators(torch))
