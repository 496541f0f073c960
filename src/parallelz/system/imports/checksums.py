"""Notices changes inside arrays and the objects of libraries, without keeping a copy."""

from __future__ import annotations

import mmap
import pickle
import sys
import zlib
from contextvars import ContextVar
from types import FunctionType, ModuleType
from typing import Any

from parallelz.system.signals.signal_errors import has_dumped, pass_on_signal_error

_UNREAD_PACKAGES = (
    "random",
    "numpy.random",
    "concurrent",
    "threading",
    "multiprocessing",
    "parallelz",
    "jax",
    "cupy",
)
"""Their objects belong to one process or device."""

_PIECE_LENGTH = 2**16


class Checksum:
    """The checksum of an object's pickle, in which code counts by its identity.

    Attributes
    ----------
    value
        None if the object cannot be read.
    """

    def __init__(self, target: object) -> None:
        self._sum = self.nbytes = 0
        self.value = self._sum if has_dumped(_Reader(self), target) else None

    def write(self, data: bytes | pickle.PickleBuffer) -> None:
        """Add a piece of the pickle."""
        view = pickle.PickleBuffer(data).raw()
        self._sum = zlib.crc32(view, self._sum)
        self.nbytes += len(view)


class _Reader(pickle.Pickler):
    def __init__(self, checksum: Checksum) -> None:
        super().__init__(checksum, 5, buffer_callback=checksum.write)
        self._checksum = checksum
        self._array = getattr(sys.modules.get("numpy"), "ndarray", ())
        self._tensor = getattr(sys.modules.get("torch"), "Tensor", ())

    def reducer_override(self, obj: Any) -> Any:  # noqa: ANN401 - a reduce value
        kind = type(obj)
        if obj is id:
            return NotImplemented
        if issubclass(kind, type | FunctionType | ModuleType):
            return id, (id(getattr(obj, "__code__", obj) if kind is FunctionType else obj),)
        if str(kind.__module__).startswith(_UNREAD_PACKAGES) or hasattr(kind, "__next__"):
            return id, ()
        if any("__class__" in vars(base) for base in kind.__mro__[:-1]):
            return id, ()  # a lazy proxy, which pickling would evaluate too early
        try:
            if kind is ContextVar:
                return id, (obj.get(),)
            if issubclass(kind, self._tensor):
                return id, (obj.detach().numpy(),)
            if issubclass(kind, self._array) and not obj.dtype.hasobject:
                self._add_array(obj)
                return id, (obj.shape, getattr(obj, "mask", None))
            reduced = obj.__reduce_ex__(5)
        except Exception as error:  # noqa: BLE001 - such as a lock; the rest still counts
            pass_on_signal_error(error)
            return id, ()
        return (id, (reduced[1],), *reduced[2:5]) if type(reduced) is tuple else (id, ())

    def _add_array(self, array: Any) -> None:  # noqa: ANN401 - numpy is optional
        owner = root = array
        while owner is not None:
            if isinstance(owner, mmap.mmap):  # a file may be larger than the memory
                return
            root = owner if isinstance(owner, self._array) else root
            owner = owner.obj if type(owner) is memoryview else getattr(owner, "base", None)
        if root.nbytes < array.nbytes:  # a broadcast or a sliding window repeats its data
            array = root
        flags = ["external_loop", "buffered", "zerosize_ok"]
        for piece in sys.modules["numpy"].nditer(array, flags, buffersize=_PIECE_LENGTH):
            self._checksum.write(piece.tobytes())
