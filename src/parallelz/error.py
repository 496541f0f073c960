"""The errors, under the module name that older programs import; see `parallelz.errors`."""

from __future__ import annotations

from builtins import TimeoutError

from parallelz import errors
from parallelz.errors import ParallelzError as KernelError
from parallelz.former_names import advice_on

__all__ = ["KernelError", "TimeoutError"]


def __getattr__(name: str) -> object:
    if advice := advice_on(name):
        raise AttributeError(advice)
    return getattr(errors, name)
