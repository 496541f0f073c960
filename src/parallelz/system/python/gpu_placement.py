"""Takes the program's choice of a device to the workers for which it means the same device.

The number of a GPU means something only in a *place*: on one host, with the same GPUs visible.
So the *value* of a setting is a pair of a place and a choice, or () if nothing was chosen.
"""

from __future__ import annotations

import os
import socket
from abc import ABC, abstractmethod
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Any

from parallelz.system.python.lending import local_workers, pool_workers

Module = Any
Choice = Any  # plain data, which is false for the library's default
Value = tuple[Any, ...]

_VARIABLES = [f"{each}_VISIBLE_DEVICES" for each in ("CUDA", "HIP", "ROCR")]


def _here() -> tuple[str | None, ...]:
    return socket.gethostname(), *map(os.environ.get, [*_VARIABLES, "CUDA_DEVICE_ORDER"])


def _value_of(choice: Choice) -> Value:
    return (_here(), choice) if choice else ()


class Device(ABC):
    """The device on which a library computes, unless a call names another.

    Only the program's own local workers take it, and those of a pool only until they are
    settled. A worker's variables may lie on a device that it has chosen itself, and that choice
    cannot be told from an equal default, or from an equal choice of the program.
    """

    def read(self, module: Module) -> Value:
        return _value_of(self._chosen(module))

    def write(self, module: Module, value: Value) -> None:
        place, choice = value or (_here(), None)
        is_kept = pool_workers and self._is_settled(module)
        if local_workers and place == _here() and not is_kept:
            self._choose(module, choice)

    @abstractmethod
    def block(self, module: Module, value: Value) -> AbstractContextManager[object]:
        """Return the ``with`` block that gives another thread of this process the device."""

    @abstractmethod
    def _is_settled(self, module: Module) -> bool:
        """Return False only if this process has certainly not chosen a device itself."""

    @abstractmethod
    def _chosen(self, module: Module) -> Choice: ...

    @abstractmethod
    def _choose(self, module: Module, choice: Choice) -> None: ...


class TorchDevice(Device):
    """The choice is the number of a GPU. It waits until a task starts CUDA, if any does."""

    def __init__(self) -> None:
        self._waiting: Value | None = None  # None: torch has no call of ours in its queue

    def block(self, module: Module, value: Value) -> Any:  # noqa: ANN401 - of torch
        return module.cuda.device(value[1] if value else 0)

    def _is_settled(self, module: Module) -> bool:
        return bool(module.cuda.is_initialized())  # `set_device` starts CUDA

    def _chosen(self, module: Module) -> Choice:
        if not module.cuda.is_initialized():
            return self._waiting and self._waiting[1]
        try:
            return module.cuda.current_device()
        except RuntimeError:  # after a device-side assert; maps on the CPU must still work
            return None

    def _choose(self, module: Module, choice: Choice) -> None:
        is_queued = self._waiting is not None
        self._waiting = _here(), choice
        if not is_queued:
            module.cuda._lazy_call(partial(self._set, module.cuda))

    def _set(self, cuda: Module) -> None:
        assert self._waiting is not None
        place, number = self._waiting
        self._waiting = None
        # The task may have hidden GPUs meanwhile, or the program after its own start of CUDA.
        if place != _here() or (number or 0) >= cuda.device_count():
            return
        if number:
            cuda.set_device(number)
        else:  # as at the end of a `with` block; `set_device` would take memory on GPU 0
            cuda._maybe_exchange_device(0)


class JaxDevice(Device):
    """The choice is a platform and a device's id, or only the platform for its first device."""

    def block(self, module: Module, value: Value) -> Any:  # noqa: ANN401 - of JAX
        return module.default_device(_jax_device(module, value[1] if value else None))

    def _is_settled(self, module: Module) -> bool:
        return module.config.jax_default_device is not None

    def _chosen(self, module: Module) -> Choice:
        device = module.config.jax_default_device
        if device is None or isinstance(device, str):
            return device
        if device.id == 0 and device.platform in ("cpu", "gpu", "tpu"):
            return device.platform  # which a worker can set without starting JAX
        return device.platform, device.id

    def _choose(self, module: Module, choice: Choice) -> None:
        with suppress(LookupError):  # the program has configured devices that we lack
            module.config.update("jax_default_device", _jax_device(module, choice))


def _jax_device(jax: Module, choice: Choice) -> object:
    if not isinstance(choice, tuple):
        return choice
    platform, number = choice
    return {each.id: each for each in jax.devices(platform)}[number]


def read_platforms(jax: Module) -> Value:
    """Return the value of ``jax_platforms``, unless it comes from the environment."""
    platforms = jax.config.jax_platforms
    return () if platforms == os.environ.get("JAX_PLATFORMS") else _value_of(platforms)


def write_platforms(jax: Module, value: Value) -> None:
    """Set ``jax_platforms``, but only on the program's own local workers.

    A program that has other engines may choose "cpu" just to leave the GPUs to them.
    """
    place, platforms = value or (_here(), os.environ.get("JAX_PLATFORMS"))
    if local_workers and place == _here():
        jax.config.update("jax_platforms", platforms)
